//! A small STOMP 1.2 client for tests. It sends no heartbeats, never reconnects, and neither
//! escapes nor unescapes headers, so that a test sees exactly what the server did.

use std::collections::VecDeque;
use std::fmt;

use anyhow::{Context, Result, ensure};
use bytes::{Buf, BufMut, Bytes, BytesMut};

use crate::amqp::{Endpoint, REPLY_TIMEOUT, Transport};

/// A frame from the server. An ERROR is returned as an error that downcasts to this type.
#[derive(Clone, Debug)]
pub struct Frame {
    pub command: String,
    pub headers: Vec<(String, String)>,
    pub body: Bytes,
}

impl Frame {
    /// The first value of a header.
    #[must_use]
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.iter().find(|(key, _)| key == name).map(|(_, value)| value.as_str())
    }

    /// Removes the first frame from `input`, if it is complete.
    fn decode(input: &mut BytesMut) -> Result<Option<Frame>> {
        let heartbeats = input.iter().take_while(|&&byte| byte == b'\n').count();
        input.advance(heartbeats);
        let Some(end) = input.windows(2).position(|pair| pair == b"\n\n") else { return Ok(None) };
        let mut lines = std::str::from_utf8(&input[..end])?.lines();
        let command = lines.next().context("a frame without a command")?.to_owned();
        let mut frame = Frame { command, headers: Vec::new(), body: Bytes::new() };
        for line in lines {
            let (name, value) = line.split_once(':').context("a header without a colon")?;
            frame.headers.push((name.to_owned(), value.to_owned()));
        }
        let rest = &input[end + 2..];
        let length: usize = match frame.header("content-length") {
            Some(length) => length.parse()?,
            None => rest.iter().position(|&byte| byte == 0).unwrap_or(rest.len()),
        };
        let Some(&last) = rest.get(length) else { return Ok(None) };
        ensure!(last == 0, "a body is longer than its content-length");
        input.advance(end + 2);
        frame.body = input.split_to(length).freeze();
        input.advance(1);
        Ok(Some(frame))
    }
}

impl fmt::Display for Frame {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {:?} {}", self.command, self.headers, String::from_utf8_lossy(&self.body))
    }
}

impl std::error::Error for Frame {}

/// An accepted connection.
#[derive(Debug)]
pub struct Connection {
    transport: Transport,
    receipts: u64,
    /// Frames that arrived while a call waited for its receipt.
    backlog: VecDeque<Frame>,
}

impl Connection {
    /// Connects and logs in.
    pub async fn open(endpoint: &Endpoint) -> Result<Connection> {
        Connection::over(Transport::connect(&endpoint.address).await?, endpoint).await
    }

    /// Like [`Connection::open`], after whatever output `transport` has buffered. An endpoint with
    /// an empty user name connects anonymously.
    pub async fn over(transport: Transport, endpoint: &Endpoint) -> Result<Connection> {
        let mut connection = Connection { transport, receipts: 0, backlog: VecDeque::new() };
        let mut headers = vec![("accept-version", "1.2"), ("host", endpoint.virtual_host.as_str())];
        if !endpoint.user.is_empty() {
            headers.extend([("login", &*endpoint.user), ("passcode", &*endpoint.password)]);
        }
        connection.send("CONNECT", &headers, b"");
        let reply = connection.frame().await?;
        ensure!(reply.command == "CONNECTED", "expected CONNECTED, got {reply}");
        Ok(connection)
    }

    /// Buffers a frame. It is sent with the next flush or wait.
    pub fn send(&mut self, command: &str, headers: &[(&str, &str)], body: &[u8]) {
        let out = self.transport.output();
        out.put_slice(command.as_bytes());
        for (name, value) in headers {
            out.put_slice(format!("\n{name}:{value}").as_bytes());
        }
        if !body.is_empty() {
            out.put_slice(format!("\ncontent-length:{}", body.len()).as_bytes());
        }
        out.put_slice(b"\n\n");
        out.put_slice(body);
        out.put_u8(0);
    }

    /// Sends a frame and waits for its receipt.
    pub async fn call(
        &mut self,
        command: &str,
        headers: &[(&str, &str)],
        body: &[u8],
    ) -> Result<()> {
        self.receipts += 1;
        let receipt = format!("call-{}", self.receipts);
        self.send(command, &[headers, &[("receipt", receipt.as_str())]].concat(), body);
        loop {
            let frame = self.read_frame().await?;
            if frame.header("receipt-id") == Some(receipt.as_str()) {
                return Ok(());
            }
            self.backlog.push_back(frame);
        }
    }

    /// Sends a message and waits for its receipt.
    pub async fn publish(&mut self, destination: &str, body: &[u8]) -> Result<()> {
        self.call("SEND", &[("destination", destination)], body).await
    }

    /// Subscribes in the mode `ack`, with the destination as the subscription's id.
    pub async fn subscribe(&mut self, destination: &str, ack: &str) -> Result<()> {
        let headers = [("destination", destination), ("id", destination), ("ack", ack)];
        self.call("SUBSCRIBE", &headers, b"").await
    }

    /// Acknowledges a MESSAGE and waits for the receipt.
    pub async fn ack(&mut self, message: &Frame) -> Result<()> {
        let id = message.header("ack").context("the message has no ack header")?;
        self.call("ACK", &[("id", id)], b"").await
    }

    /// Waits for the next frame. Cancel-safe.
    pub async fn frame(&mut self) -> Result<Frame> {
        match self.backlog.pop_front() {
            Some(frame) => Ok(frame),
            None => self.read_frame().await,
        }
    }

    /// The transport, for flushing and for raw bytes.
    pub fn transport(&mut self) -> &mut Transport {
        &mut self.transport
    }

    async fn read_frame(&mut self) -> Result<Frame> {
        loop {
            if let Some(frame) = Frame::decode(self.transport.input())? {
                ensure!(frame.command != "ERROR", frame);
                return Ok(frame);
            }
            let received = tokio::time::timeout(REPLY_TIMEOUT, self.transport.receive()).await;
            received.with_context(|| format!("no frame within {REPLY_TIMEOUT:?}"))??;
        }
    }
}
