//! A minimal HTTP client for a broker's metrics port and management API.

use anyhow::{Context, Result};
use base64::prelude::{BASE64_STANDARD, Engine};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

/// Status and body of `GET path`.
pub async fn get(address: &str, path: &str) -> Result<(u16, String)> {
    request(address, path, "").await
}

/// Like [`get`], with Basic authentication.
pub async fn get_as(
    address: &str,
    path: &str,
    user: &str,
    password: &str,
) -> Result<(u16, String)> {
    let login = BASE64_STANDARD.encode(format!("{user}:{password}"));
    request(address, path, &format!("authorization: Basic {login}\r\n")).await
}

async fn request(address: &str, path: &str, headers: &str) -> Result<(u16, String)> {
    let mut stream = TcpStream::connect(address).await?;
    let head =
        format!("GET {path} HTTP/1.1\r\nhost: {address}\r\nconnection: close\r\n{headers}\r\n");
    stream.write_all(head.as_bytes()).await?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer).await?;
    let status =
        answer.split(' ').nth(1).and_then(|code| code.parse().ok()).context("no status line")?;
    let body = answer.split_once("\r\n\r\n").map_or("", |(_, body)| body);
    Ok((status, body.to_owned()))
}

/// The value of one metric without labels on a page of `/metrics`.
#[must_use]
pub fn metric(page: &str, name: &str) -> Option<f64> {
    page.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.trim().parse().ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_metric_is_found_by_its_whole_name() {
        let page = "# HELP sent x\nsent_total 3\nsent 4.5\nsent{to=\"2\"} 6\n";
        assert_eq!(metric(page, "sent"), Some(4.5));
        assert_eq!(metric(page, "sent_total"), Some(3.0));
        assert_eq!(metric(page, "received"), None);
    }
}
