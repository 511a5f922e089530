//! Just enough of an HTTP client. With HTTP/1.0, a body ends with its connection.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::path::PathBuf;
use std::time::Duration;

use anabranch_server::config::Config;
use base64::prelude::{BASE64_STANDARD, Engine};
use quinn::rustls::pki_types::CertificateDer;
use quinn::rustls::pki_types::pem::PemObject;
use quinn::rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};
use serde_json::Value;

#[derive(Clone)]
pub struct Http {
    address: String,
    ca: Option<PathBuf>,
    headers: String,
}

pub struct Reply {
    pub status: u16,
    pub head: String,
    body: BufReader<Box<dyn Read>>,
}

impl Http {
    pub fn at(address: &str) -> Self {
        Self { address: address.into(), ca: None, headers: String::new() }
    }

    /// Calls over TLS, with a password.
    pub fn of_user(config: &Config, user: &str, password: &str) -> Self {
        let login = BASE64_STANDARD.encode(format!("{user}:{password}"));
        let plain = Self::at(config.listen.http.as_ref().unwrap());
        Self { ca: Some(config.tls.ca.clone()), ..plain }
            .with(&format!("Authorization: Basic {login}"))
    }

    pub fn with(&self, header: &str) -> Self {
        Self { headers: format!("{}{header}\r\n", self.headers), ..self.clone() }
    }

    pub fn get(&self, path: &str) -> Reply {
        self.send("GET", path, "")
    }

    pub fn post(&self, path: &str, body: &str) -> Reply {
        self.send("POST", path, body)
    }

    pub fn send(&self, method: &str, path: &str, body: &str) -> Reply {
        let mut request = format!("{method} /v1/{path} HTTP/1.0\r\n{}", self.headers);
        for (name, value) in
            [("Host", self.address.clone()), ("Content-Length", body.len().to_string())]
        {
            if !self.headers.contains(name) {
                request += &format!("{name}: {value}\r\n");
            }
        }
        request += &format!("\r\n{body}");
        let socket = TcpStream::connect(&self.address).unwrap();
        socket.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
        let Some(ca) = &self.ca else { return Reply::to(&request, socket) };
        let mut roots = RootCertStore::empty();
        roots.add(CertificateDer::from_pem_file(ca).unwrap()).unwrap();
        let mut config =
            ClientConfig::builder().with_root_certificates(roots).with_no_client_auth();
        config.alpn_protocols = vec![b"http/1.1".into()];
        let tls = ClientConnection::new(config.into(), "localhost".try_into().unwrap()).unwrap();
        Reply::to(&request, StreamOwned::new(tls, socket))
    }
}

impl Reply {
    fn to(request: &str, mut socket: impl Read + Write + 'static) -> Self {
        socket.write_all(request.as_bytes()).unwrap();
        let mut reply =
            Self { status: 0, head: String::new(), body: BufReader::new(Box::new(socket)) };
        reply.head = reply.until("\r\n\r\n");
        reply.status = reply.head.split(' ').nth(1).unwrap().parse().unwrap();
        reply
    }

    /// Reads lines until they end with this text.
    pub fn until(&mut self, end: &str) -> String {
        let mut text = String::new();
        while !text.ends_with(end) {
            assert_ne!(self.body.read_line(&mut text).unwrap(), 0, "it has ended: {text}");
        }
        text
    }

    /// Returns the id and the JSON of each event of a subscription, until it has caught up.
    pub fn events(&mut self) -> Vec<(String, String)> {
        let text = self.until("event: caught_up\n");
        let messages = text.trim_start_matches("retry: 1000\n").split("\n\n");
        let events = messages.filter_map(|one| one.strip_prefix("id: ")?.split_once("\ndata: "));
        events.map(|(id, data)| (id.into(), data.into())).collect()
    }

    pub fn text(self) -> String {
        std::io::read_to_string(self.body).unwrap()
    }

    #[track_caller]
    pub fn json(self, wanted: u16) -> Value {
        let status = self.status;
        let text = self.text();
        assert_eq!(status, wanted, "{text}");
        serde_json::from_str(&text).unwrap()
    }

    #[track_caller]
    pub fn refuses(self, status: u16, words: &str) {
        let said = self.json(status).to_string();
        assert!(said.contains(words), "{said} lacks {words}");
    }
}
