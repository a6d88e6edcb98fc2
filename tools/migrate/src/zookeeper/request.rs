//! Encodes ZooKeeper requests.

use bytes::{BufMut, BytesMut};
use quorate::AclEntry;
use quorate_proto::zookeeper::jute::{put_buffer, put_string};
use quorate_proto::zookeeper::records::{opcode, put_acl};

/// Matches every version of a node.
const ANY_VERSION: i32 = -1;
/// The `addWatch` mode for a persistent watch on a node and all its descendants.
const PERSISTENT_RECURSIVE: i32 = 1;

/// An encoded request, without its xid.
#[derive(Clone, Debug)]
pub struct Request {
    pub code: i32,
    pub body: BytesMut,
}

impl Request {
    /// Creates a request without a body.
    pub fn bare(code: i32) -> Request {
        Request { code, body: BytesMut::new() }
    }

    fn about(code: i32, path: &str) -> Request {
        let mut request = Request::bare(code);
        put_string(&mut request.body, path);
        request
    }

    /// Creates an authentication request.
    pub fn auth(scheme: &str, credential: &str) -> Request {
        let mut request = Request::bare(opcode::AUTH);
        request.body.put_i32(0);
        put_string(&mut request.body, scheme);
        put_string(&mut request.body, credential);
        request
    }

    /// Creates one step of a SASL exchange.
    pub fn sasl(token: &[u8]) -> Request {
        let mut request = Request::bare(opcode::SASL);
        put_buffer(&mut request.body, Some(token));
        request
    }

    pub fn sync() -> Request {
        Request::about(opcode::SYNC, "/")
    }

    pub fn data(path: &str) -> Request {
        Request::about(opcode::GET_DATA, path).unwatched()
    }

    pub fn children(path: &str) -> Request {
        Request::about(opcode::GET_CHILDREN, path).unwatched()
    }

    pub fn acl(path: &str) -> Request {
        Request::about(opcode::GET_ACL, path)
    }

    pub fn create(path: &str, data: Option<&[u8]>, acl: &[AclEntry]) -> Request {
        let mut request = Request::about(opcode::CREATE, path);
        put_buffer(&mut request.body, data);
        put_acl(&mut request.body, acl);
        request.body.put_i32(0); // create mode 0: a persistent node
        request
    }

    pub fn set_data(path: &str, data: Option<&[u8]>) -> Request {
        let mut request = Request::about(opcode::SET_DATA, path);
        put_buffer(&mut request.body, data);
        request.body.put_i32(ANY_VERSION);
        request
    }

    pub fn set_acl(path: &str, acl: &[AclEntry]) -> Request {
        let mut request = Request::about(opcode::SET_ACL, path);
        put_acl(&mut request.body, acl);
        request.body.put_i32(ANY_VERSION);
        request
    }

    pub fn delete(path: &str) -> Request {
        let mut request = Request::about(opcode::DELETE, path);
        request.body.put_i32(ANY_VERSION);
        request
    }

    pub fn watch(path: &str) -> Request {
        let mut request = Request::about(opcode::ADD_WATCH, path);
        request.body.put_i32(PERSISTENT_RECURSIVE);
        request
    }

    /// Appends `watch = false` to a read request.
    fn unwatched(mut self) -> Request {
        self.body.put_u8(0);
        self
    }
}
