//! An in-memory S3 server that supports `PUT` and `GET` of whole objects, and can simulate faults.

use std::collections::BTreeMap;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

const CHUNK_BYTES: usize = 64 << 10;
/// Delay per chunk for about 3 Mbit/s, so that 8 MiB take 22 seconds.
const SLOW_CHUNK_DELAY: Duration = Duration::from_millis(170);

#[derive(Clone, Copy, PartialEq)]
pub enum Behaviour {
    Correct,
    /// The store ignores the `If-None-Match` header, and overwrites existing objects.
    Overwrites,
    Slow,
}

#[derive(Default)]
pub struct Object {
    /// Headers of the request that stored the object.
    pub headers: BTreeMap<String, String>,
    pub body: Vec<u8>,
}

#[derive(Clone)]
pub struct FakeStore {
    pub port: u16,
    /// Objects by URL path.
    pub objects: Arc<Mutex<BTreeMap<String, Object>>>,
    behaviour: Behaviour,
}

impl FakeStore {
    pub fn start(behaviour: Behaviour) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = listener.local_addr().unwrap().port();
        let store = Self { port, objects: Arc::default(), behaviour };
        let server = store.clone();
        thread::spawn(move || {
            for stream in listener.incoming() {
                let server = server.clone();
                thread::spawn(move || server.respond(stream?));
            }
        });
        store
    }

    fn respond(&self, stream: TcpStream) -> io::Result<()> {
        let mut reader = BufReader::new(&stream);
        let mut lines =
            reader.by_ref().lines().map_while(Result::ok).take_while(|line| !line.is_empty());
        let request = lines.next().unwrap();
        let header =
            |line: String| line.split_once(": ").map(|(k, v)| (k.to_lowercase(), v.to_owned()));
        let headers: BTreeMap<String, String> = lines.filter_map(header).collect();
        let mut body = vec![0; headers.get("content-length").map_or(0, |len| len.parse().unwrap())];
        for chunk in body.chunks_mut(CHUNK_BYTES) {
            reader.read_exact(chunk)?;
            self.throttle();
        }

        let path = request.split(' ').nth(1).unwrap();
        let keeps =
            headers.contains_key("if-none-match") && self.behaviour != Behaviour::Overwrites;
        let mut objects = self.objects.lock().unwrap();
        let (status, body) = match (request.starts_with("PUT"), objects.get(path)) {
            (true, Some(_)) if keeps => ("412 Precondition Failed".to_owned(), Vec::new()),
            (true, _) => {
                objects.insert(path.to_owned(), Object { headers, body });
                ("200 OK".to_owned(), Vec::new())
            }
            (false, None) => ("404 Not Found".to_owned(), Vec::new()),
            (false, Some(Object { body, .. })) if headers.contains_key("range") => {
                let range = format!("content-range: bytes 0-{}/{}", body.len() - 1, body.len());
                (format!("206 Partial Content\r\n{range}"), body.clone())
            }
            (false, Some(object)) => ("200 OK".to_owned(), object.body.clone()),
        };
        drop(objects);

        let fixed =
            "etag: \"1\"\r\nlast-modified: Sat, 10 Jan 2026 00:00:00 GMT\r\nconnection: close";
        write!(&stream, "HTTP/1.1 {status}\r\n{fixed}\r\ncontent-length: {}\r\n\r\n", body.len())?;
        for chunk in body.chunks(CHUNK_BYTES) {
            self.throttle();
            (&stream).write_all(chunk)?;
        }
        Ok(())
    }

    fn throttle(&self) {
        if self.behaviour == Behaviour::Slow {
            thread::sleep(SLOW_CHUNK_DELAY);
        }
    }
}
