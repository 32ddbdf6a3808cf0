//! The files of the web UI. They hold no data, so they need no login.

use std::path::PathBuf;

use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse, Response};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use include_dir::{Dir, include_dir};
use sha2::{Digest, Sha256};

use crate::error::ApiError;

static EMBEDDED: Dir<'_> = include_dir!("$CARGO_MANIFEST_DIR/ui");

/// Where the files come from.
#[derive(Clone, Debug, Default)]
pub enum Assets {
    #[default]
    Embedded,
    /// Read for each request, for work on the UI.
    Directory(PathBuf),
}

impl Assets {
    /// Browsers revalidate each file, so that an upgrade never mixes two versions of the UI.
    pub(crate) async fn get(&self, path: &str, headers: &HeaderMap) -> Result<Response, ApiError> {
        let name = file_name(path).ok_or_else(ApiError::not_found)?;
        let content_type = content_type(name).ok_or_else(ApiError::not_found)?;
        let content = self.read(name).await.ok_or_else(ApiError::not_found)?;
        let etag = format!("\"{}\"", URL_SAFE_NO_PAD.encode(&Sha256::digest(&content)[..12]));
        let unchanged = headers.get(header::IF_NONE_MATCH).is_some_and(|known| *known == etag);
        let caching = [(header::ETAG, etag.as_str()), (header::CACHE_CONTROL, "no-cache")];
        Ok(match unchanged {
            true => (StatusCode::NOT_MODIFIED, caching).into_response(),
            false => (caching, [(header::CONTENT_TYPE, content_type)], content).into_response(),
        })
    }

    async fn read(&self, name: &str) -> Option<Bytes> {
        match self {
            Assets::Embedded => Some(Bytes::from_static(EMBEDDED.get_file(name)?.contents())),
            Assets::Directory(root) => tokio::fs::read(root.join(name)).await.ok().map(Bytes::from),
        }
    }
}

/// The relative file name for a URL path, unless it is hidden or leaves the directory.
fn file_name(path: &str) -> Option<&str> {
    match path.strip_prefix('/')? {
        "" => Some("index.html"),
        name if name.split('/').any(|part| part.is_empty() || part.starts_with('.')) => None,
        name => Some(name),
    }
}

fn content_type(name: &str) -> Option<&'static str> {
    match name.rsplit_once('.')?.1 {
        "html" => Some("text/html; charset=utf-8"),
        "css" => Some("text/css; charset=utf-8"),
        "js" => Some("text/javascript; charset=utf-8"),
        "svg" => Some("image/svg+xml"),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_cannot_leave_the_directory() {
        assert_eq!(file_name("/"), Some("index.html"));
        assert_eq!(file_name("/pages/queue.js"), Some("pages/queue.js"));
        for path in ["/../x.js", "/pages/../../x.js", "//tmp/x.js", "/.hidden.js", "*"] {
            assert_eq!(file_name(path), None, "{path}");
        }
    }
}
