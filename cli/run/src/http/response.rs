//! Response bodies and headers, and the status of each error.

use bytes::Bytes;
use chatroom_client::entities::{Code, Error};
use futures_lite::stream::BoxedLocal;
use hyper::StatusCode;
use hyper::body::{Frame, SizeHint};
use hyper::header::{self, HeaderName, HeaderValue};
use std::convert::Infallible;
use std::fmt::Display;
use std::pin::Pin;
use std::task::{Context, Poll};

pub(crate) type Response = hyper::Response<Body>;

pub(crate) enum Body {
    /// `None` once it has been sent.
    Whole(Option<Bytes>),
    /// The same, for bytes that count against the budget of files.
    File(Option<Bytes>),
    Stream(BoxedLocal<Bytes>),
}

impl hyper::body::Body for Body {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        let next = match self.get_mut() {
            Self::Whole(bytes) | Self::File(bytes) => Poll::Ready(bytes.take()),
            Self::Stream(chunks) => chunks.as_mut().poll_next(context),
        };
        next.map(|bytes| bytes.map(Frame::data).map(Ok))
    }

    fn is_end_stream(&self) -> bool {
        matches!(self, Self::Whole(None) | Self::File(None))
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            Self::Whole(bytes) | Self::File(bytes) => {
                SizeHint::with_exact(bytes.as_ref().map_or(0, Bytes::len) as u64)
            }
            Self::Stream(_) => SizeHint::new(),
        }
    }
}

pub(crate) fn set(response: &mut Response, name: HeaderName, value: &'static str) {
    let value = HeaderValue::from_static(value);
    response.headers_mut().insert(name, value);
}

pub(crate) fn ok(content_type: &'static str, body: Body) -> Response {
    let mut response = Response::new(body);
    set(&mut response, header::CONTENT_TYPE, content_type);
    set(&mut response, header::X_CONTENT_TYPE_OPTIONS, "nosniff");
    set(&mut response, header::CACHE_CONTROL, "no-store");
    response
}

pub(crate) fn json(mut text: String) -> Response {
    // The newline keeps a shell's prompt off the output of curl.
    text.reserve_exact(1);
    text.push('\n');
    ok("application/json", Body::Whole(Some(text.into())))
}

/// An error, and the status with which it is sent.
#[derive(Clone, Debug)]
pub(crate) struct Failure {
    pub(crate) status: StatusCode,
    error: Error,
}

impl Failure {
    pub(crate) fn new(code: Code, message: impl Display) -> Self {
        Error::new(code, message).into()
    }

    pub(crate) fn invalid(status: StatusCode, message: impl Display) -> Self {
        let error = Error::new(Code::Invalid, message);
        Self { status, error }
    }

    pub(crate) fn busy(what: &str) -> Self {
        let message = format!("the gateway has too many {what}");
        Self::new(Code::Unavailable, message)
    }

    pub(crate) fn to_json(&self) -> serde_json::Value {
        let code = self.error.code.name();
        let message = &self.error.message;
        serde_json::json!({ "code": code, "message": message })
    }

    pub(crate) fn into_response(self) -> Response {
        let mut response = json(self.to_json().to_string());
        *response.status_mut() = self.status;
        if matches!(self.error.code, Code::Full | Code::Unavailable) {
            set(&mut response, header::RETRY_AFTER, "1");
        }
        response
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        let status = match error.code {
            Code::Invalid => StatusCode::BAD_REQUEST,
            Code::Forbidden => StatusCode::FORBIDDEN,
            Code::NotFound => StatusCode::NOT_FOUND,
            Code::Refused => StatusCode::CONFLICT,
            Code::Expired => StatusCode::GONE,
            Code::TooLong => StatusCode::PAYLOAD_TOO_LARGE,
            Code::Rejected => StatusCode::UNPROCESSABLE_ENTITY,
            Code::Full => StatusCode::TOO_MANY_REQUESTS,
            Code::Failed => StatusCode::INTERNAL_SERVER_ERROR,
            Code::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
            Code::Uncertain => StatusCode::GATEWAY_TIMEOUT,
            _ => StatusCode::BAD_GATEWAY,
        };
        Self { status, error }
    }
}
