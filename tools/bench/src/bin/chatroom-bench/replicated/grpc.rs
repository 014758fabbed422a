//! An asynchronous client of etcd that works like the official ones: one HTTP/2 connection, with a
//! gRPC stream for each request or watch. The messages have only the fields that are used here.

use super::workloads::{Connection, Watch};
use crate::Res;
use h2::client::SendRequest;
use h2::{RecvStream, SendStream};
use http::Request;
use prost::Message;
use prost::bytes::{Buf, Bytes, BytesMut};
use tokio::net::TcpStream;
use tokio::task::JoinSet;

/// The bytes before each gRPC message: a compression flag and the length.
const HEADER: usize = 5;

#[derive(Message)]
struct PutRequest {
    #[prost(string, tag = "1")]
    key: String,
    #[prost(bytes = "vec", tag = "2")]
    value: Vec<u8>,
}

/// The fields that `RangeRequest` and `WatchCreateRequest` have in common.
#[derive(Message)]
struct Range {
    #[prost(string, tag = "1")]
    key: String,
    #[prost(bytes = "vec", tag = "2")]
    end: Vec<u8>,
}

#[derive(Message)]
struct RangeResponse {
    #[prost(message, optional, tag = "2")]
    pair: Option<KeyValue>,
}

#[derive(Message)]
struct KeyValue {
    #[prost(bytes = "bytes", tag = "5")]
    value: Bytes,
}

#[derive(Message)]
struct WatchRequest {
    #[prost(message, required, tag = "1")]
    create: Range,
}

#[derive(Message)]
struct WatchResponse {
    #[prost(bytes = "bytes", repeated, tag = "11")]
    events: Vec<Bytes>,
}

/// A connection to etcd, which its clones share.
#[derive(Clone)]
pub(super) struct Grpc(SendRequest<Bytes>);

impl Grpc {
    /// Opens a stream with one request. A unary call declares that no other will follow.
    async fn call(&self, method: &str, message: impl Message, is_unary: bool) -> Res<Stream> {
        let request = Request::post(format!("http://127.0.0.1/etcdserverpb.{method}"))
            .header("content-type", "application/grpc")
            .header("te", "trailers")
            .body(())?;
        let mut body = vec![0];
        body.extend(u32::try_from(message.encoded_len())?.to_be_bytes());
        message.encode(&mut body)?;
        let (response, mut requests) =
            self.0.clone().ready().await?.send_request(request, false)?;
        requests.send_data(body.into(), is_unary)?;
        Ok(Stream {
            responses: response.await?.into_body(),
            _requests: requests,
            received: BytesMut::new(),
        })
    }

    async fn unary<R: Message + Default>(&self, method: &str, message: impl Message) -> Res<R> {
        let mut stream = self.call(method, message, true).await?;
        let response = stream.next().await?;
        let trailers = stream.responses.trailers().await?.unwrap_or_default();
        match trailers.get("grpc-status") {
            Some(status) if status == "0" => Ok(response),
            _ => Err(format!("{method} failed: {trailers:?}").into()),
        }
    }
}

impl Connection for Grpc {
    type Watch = Stream;

    async fn open(port: u16) -> Res<Self> {
        let socket = TcpStream::connect(("127.0.0.1", port)).await?;
        socket.set_nodelay(true)?;
        // Each answer is a separate small frame, which h2 would take for an attack.
        let (requests, connection) = h2::client::Builder::new()
            .data_frame_budget(1 << 30)
            .initial_window_size(1 << 30)
            .initial_connection_window_size(1 << 30)
            .handshake(socket)
            .await?;
        // If the connection fails, so does every request on it.
        tokio::spawn(connection);
        Ok(Self(requests))
    }

    async fn put(&mut self, key: &str, value: &[u8]) -> Res<()> {
        self.unary(
            "KV/Put",
            PutRequest {
                key: key.into(),
                value: value.into(),
            },
        )
        .await
    }

    async fn get(&mut self, key: &str) -> Res<usize> {
        let range = Range {
            key: key.into(),
            end: Vec::new(),
        };
        let response: RangeResponse = self.unary("KV/Range", range).await?;
        Ok(response.pair.map_or(0, |pair| pair.value.len()))
    }

    /// etcd runs the requests of a connection in any order.
    async fn alternate(&mut self, keys: Vec<String>, value: &[u8]) -> Res<()> {
        let mut requests = JoinSet::new();
        for key in keys {
            let [mut writer, mut reader] = [self.clone(), self.clone()];
            let written = key.clone();
            let value = value.to_vec();
            requests.spawn_local(async move { writer.put(&written, &value).await });
            requests.spawn_local(async move { reader.get(&key).await.map(drop) });
        }
        requests.join_all().await.into_iter().collect()
    }

    async fn watch(port: u16, prefix: String) -> Res<Stream> {
        // No text contains the byte 0xff, so this range ends after all keys with the prefix.
        let end = [prefix.as_bytes(), &[0xff]].concat();
        let create = Range { key: prefix, end };
        let mut stream = Self::open(port)
            .await?
            .call("Watch/Watch", WatchRequest { create }, false)
            .await?;
        // The first response confirms that the watch exists.
        stream.changes().await?;
        Ok(stream)
    }
}

pub(super) struct Stream {
    responses: RecvStream,
    /// Kept so that the stream stays open.
    _requests: SendStream<Bytes>,
    received: BytesMut,
}

impl Stream {
    async fn next<R: Message + Default>(&mut self) -> Res<R> {
        let length = self.read(HEADER).await?.slice(1..).get_u32();
        Ok(R::decode(self.read(length as usize).await?)?)
    }

    async fn read(&mut self, length: usize) -> Res<Bytes> {
        while self.received.len() < length {
            let data = self
                .responses
                .data()
                .await
                .ok_or("etcd ended a stream without a response")??;
            self.responses.flow_control().release_capacity(data.len())?;
            self.received.extend_from_slice(&data);
        }
        Ok(self.received.split_to(length).freeze())
    }
}

impl Watch for Stream {
    async fn changes(&mut self) -> Res<usize> {
        Ok(self.next::<WatchResponse>().await?.events.len())
    }
}
