//! The files of `--static`.

use crate::response::{self, Body, Failure, Response};
use bytes::Bytes;
use chatroom_client::entities::Code;
use hyper::header::{CONTENT_SECURITY_POLICY, HeaderName};
use std::borrow::Cow;
use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::task::spawn_blocking;

/// The maximum size of a file, and of all files that are being sent, in bytes.
const MAX_FILE: u64 = 16 << 20;
const BUDGET: usize = 128 << 20;

#[derive(Clone)]
pub(crate) struct Directory {
    /// Resolved for each request, so that a deploy can switch a symbolic link.
    root: PathBuf,
    budget: Arc<Semaphore>,
}

/// A file's bytes, which count against the budget until they are sent.
struct Content {
    bytes: Vec<u8>,
    _share: OwnedSemaphorePermit,
}

impl AsRef<[u8]> for Content {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Directory {
    pub(crate) fn new(root: &Path) -> io::Result<Self> {
        root.read_dir().map_err(|error| {
            let message = format!("cannot read the directory --static {}", root.display());
            io::Error::new(error.kind(), format!("{message}: {error}"))
        })?;
        Ok(Self {
            root: root.into(),
            budget: Arc::new(Semaphore::new(BUDGET)),
        })
    }

    pub(crate) async fn get(&self, segments: &[Cow<'_, str>]) -> Result<Response, Failure> {
        let mut name = segments.join("/");
        if name.is_empty() || name.ends_with('/') {
            name.push_str("index.html");
        }
        let directory = self.clone();
        let read = spawn_blocking(move || directory.read(&name)).await;
        let (content_type, content) = read.map_err(|error| Failure::new(Code::Failed, error))??;
        let body = Body::Whole(Some(Bytes::from_owner(content)));
        let mut response = response::ok(content_type, body);
        // A foreign page may link to a file, but neither frame nor embed it.
        let resource_policy = HeaderName::from_static("cross-origin-resource-policy");
        response::set(&mut response, resource_policy, "same-origin");
        response::set(
            &mut response,
            CONTENT_SECURITY_POLICY,
            "frame-ancestors 'self'",
        );
        Ok(response)
    }

    fn read(&self, name: &str) -> Result<(&'static str, Content), Failure> {
        let (content_type, file) = self.open(name).ok_or_else(|| {
            let message = format!("--static serves no file {name:?}; handlers expect POST");
            Failure::new(Code::NotFound, message)
        })?;
        let failed = |error| Failure::new(Code::Failed, format!("cannot read {name:?}: {error}"));
        let size = file.metadata().map_err(failed)?.len();
        if size > MAX_FILE {
            let message = format!("{name:?} has {size} bytes: expected at most {MAX_FILE}");
            return Err(Failure::new(Code::Failed, message));
        }
        let share = Arc::clone(&self.budget).try_acquire_many_owned(size as u32);
        let _share = share.map_err(|_| Failure::busy("downloads"))?;
        let mut bytes = Vec::with_capacity(size as usize);
        file.take(size).read_to_end(&mut bytes).map_err(failed)?;
        Ok((content_type, Content { bytes, _share }))
    }

    /// Opens a regular file inside the root, if it has a known type and is not hidden.
    fn open(&self, name: &str) -> Option<(&'static str, File)> {
        if (name.split('/')).any(|part| part.is_empty() || part.starts_with('.')) {
            return None;
        }
        let root = self.root.canonicalize().ok()?;
        let path = root.join(name).canonicalize().ok()?;
        if !path.starts_with(root) || !path.is_file() {
            return None;
        }
        Some((content_type(&path)?, File::open(path).ok()?))
    }
}

/// Only these types are served, so `--static .` exposes no source code, private key or log of
/// entities.
fn content_type(path: &Path) -> Option<&'static str> {
    Some(match &*path.extension()?.to_str()?.to_ascii_lowercase() {
        "html" => "text/html; charset=utf-8",
        "css" => "text/css; charset=utf-8",
        "js" | "mjs" => "text/javascript; charset=utf-8",
        "txt" => "text/plain; charset=utf-8",
        "json" | "map" => "application/json",
        "webmanifest" => "application/manifest+json",
        "wasm" => "application/wasm",
        "pdf" => "application/pdf",
        "svg" => "image/svg+xml",
        "png" => "image/png",
        "jpg" | "jpeg" => "image/jpeg",
        "gif" => "image/gif",
        "webp" => "image/webp",
        "avif" => "image/avif",
        "ico" => "image/x-icon",
        "woff" => "font/woff",
        "woff2" => "font/woff2",
        "ttf" => "font/ttf",
        "mp3" => "audio/mpeg",
        _ => return None,
    })
}
