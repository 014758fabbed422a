//! The files of `--static`.
//!
//! The hook is not asked about files, so their directory must hold only what is meant for browsers.
//! One that contains the application or the working directory, as with `--static .`, also holds
//! credentials and what handlers write, and is refused.
//!
//! The directory may be a symbolic link, which is resolved for each request. A file takes precedence
//! over `/chatroom.js`, `/openapi.json` and the path of a result.

use crate::http::response::{self, Body, Failure, Response};
use bytes::Bytes;
use chatroom_client::entities::Code;
use hyper::header::{CONTENT_SECURITY_POLICY, HeaderName};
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
    application: Option<PathBuf>,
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
    pub(crate) fn new(root: &Path, application: Option<&Path>) -> io::Result<Self> {
        root.read_dir().map_err(|error| {
            let message = format!("cannot read the directory --static {}", root.display());
            io::Error::new(error.kind(), format!("{message}: {error}"))
        })?;
        let directory = Self {
            root: root.into(),
            application: application.map(PathBuf::from),
            budget: Arc::new(Semaphore::new(BUDGET)),
        };
        if directory.is_shared(&root.canonicalize()?) {
            return Err(io::Error::other(format!(
                "--static {} contains the application or the working directory, whose files would \
                 be public: expected a directory with only the web page, such as --static static",
                root.display()
            )));
        }
        Ok(directory)
    }

    /// Returns whether the resolved `root` contains the application or the working directory.
    fn is_shared(&self, root: &Path) -> bool {
        let application = self.application.as_deref();
        // The application's file may be a symbolic link.
        let folder = application.and_then(Path::parent);
        let places = [Some(Path::new(".")), application, folder].into_iter();
        let mut resolved = places.filter_map(|place| place?.canonicalize().ok());
        resolved.any(|place| place.starts_with(root))
    }

    pub(crate) async fn get(&self, segments: &[&str]) -> Result<Response, Failure> {
        let mut name = segments.join("/");
        if name.is_empty() || name.ends_with('/') {
            name.push_str("index.html");
        }
        let directory = self.clone();
        let read = spawn_blocking(move || directory.read(&name)).await;
        let (content_type, content) = read.map_err(|error| Failure::new(Code::Failed, error))??;
        let body = Body::File(Some(Bytes::from_owner(content)));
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
        let (content_type, file) = self.open(name)?;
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

    /// Opens a regular file inside the root, if it has a known type and is not hidden. The error
    /// does not tell whether the file exists.
    fn open(&self, name: &str) -> Result<(&'static str, File), Failure> {
        let missing = || {
            let message = format!("--static serves no file {name:?}; handlers expect POST");
            Failure::new(Code::NotFound, message)
        };
        if name
            .split('/')
            .any(|part| part.is_empty() || part.starts_with('.'))
        {
            return Err(missing());
        }
        let root = self.root.canonicalize().map_err(|_| missing())?;
        let path = root.join(name).canonicalize().map_err(|_| missing())?;
        // A symbolic link may lead out of the root, and a deploy may have switched the root itself.
        if !path.starts_with(&root) || !path.is_file() || self.is_shared(&root) {
            return Err(missing());
        }
        let content_type = content_type(&path).ok_or_else(missing)?;
        Ok((content_type, File::open(&path).map_err(|_| missing())?))
    }
}

/// Only these types are served, so a stray source file, private key or log is not.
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
