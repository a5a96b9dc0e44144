//! Tests unusual requests that old etcd clients send.

use d_engine_proto::etcd::{self, kv_client::KvClient as EtcdClient};
use tonic::codec::CompressionEncoding;

use super::*;

/// The frame types that respond to a request, as RFC 9113 numbers them.
const DATA: u8 = 0;
const RST_STREAM: u8 = 3;

#[tokio::test(flavor = "multi_thread")]
async fn a_call_with_a_malformed_authority_is_answered() {
    let node = Node::start().await;
    // From curl, with `Host: #initially=[127.0.0.1:2379]`: the preface, a POST to /etcdserverpb.KV/Range, its message.
    let head = b"\x83\x04\x90\x60\xa9\x24\x88\x2d\x9d\xcb\x65\x71\xaf\x9b\x8b\x1b\x47\x54\xc5\x86\x41\x96\xff\xa3\x54\x64\x98\x74\x51\
                 \xea\x0f\xfd\x84\x4e\xae\x05\xc0\xb8\x6e\x09\x97\x5f\xff\xe7\x5f\x8b\x1d\x75\xd0\x62\x0d\x26\x3d\x4c\x4d\x65\x64\
                 \x40\x02\x74\x65\x86\x4d\x83\x35\x05\xb1\x1f";
    let length = u8::try_from(head.len()).unwrap();
    let call = [
        &b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0"[..],
        &[0, 0, length, 1, 4, 0, 0, 0, 1],
        head,
        b"\0\0\x08\0\x01\0\0\0\x01\0\0\0\0\x03\x0a\x01a",
    ]
    .concat();
    let mut stream = TcpStream::connect(node.address).await.unwrap();
    stream.write_all(&call).await.unwrap();
    let answer = within(async {
        loop {
            let mut frame = [0; 9];
            stream.read_exact(&mut frame).await.unwrap();
            let length = u32::from_be_bytes([0, frame[0], frame[1], frame[2]]);
            stream.read_exact(&mut vec![0; length as usize]).await.unwrap();
            if [DATA, RST_STREAM].contains(&frame[3]) {
                return frame[3];
            }
        }
    })
    .await;
    assert_eq!(answer, DATA);
}

#[tokio::test(flavor = "multi_thread")]
async fn compressed_requests_have_the_limits_of_plain_ones() {
    let node = Node::start().await;
    let gzip = CompressionEncoding::Gzip;
    let mut kv = node.kv().await.send_compressed(gzip);
    let mut etcd = EtcdClient::new(node.channel().await).send_compressed(gzip);
    let value = |bytes: usize| Bytes::from(vec![0; bytes]);
    kv.put(put("k", value(1 << 20))).await.unwrap();
    let range = etcd::RangeRequest { key: "k".into(), ..Default::default() };
    assert_eq!(etcd.range(range).await.unwrap().into_inner().kvs[0].value, value(1 << 20));
    for bytes in [REQUEST_BYTES_MAX, CLIENT_MESSAGE_BYTES_MAX, 4 << 20] {
        let rejected = details(&kv.put(put("k", value(bytes))).await.unwrap_err());
        assert_eq!(rejected.code(), Some(ErrorCode::ResourceExhausted), "{bytes}: {rejected:?}");
        assert!(rejected.message.contains("request_bytes_max"), "{rejected:?}");
        let large = etcd::PutRequest { key: "k".into(), value: value(bytes), ..Default::default() };
        let rejected = etcd.put(large).await.unwrap_err().code();
        let expected = if bytes < 2 << 20 { Code::InvalidArgument } else { Code::ResourceExhausted };
        assert_eq!(rejected, expected, "{bytes}");
    }

    let mut request = Request::new(put("k", "v"));
    request.metadata_mut().insert("grpc-encoding", "deflate".parse().unwrap());
    let rejected = node.kv().await.put(request).await.unwrap_err();
    assert_eq!(rejected.code(), Code::Unimplemented);
    assert_eq!(rejected.metadata().get("grpc-accept-encoding").unwrap(), "gzip,identity");
}
