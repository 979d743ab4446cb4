//! Records what a server receives and sends.

use std::sync::{Arc, Mutex, MutexGuard};

use http_body_util::BodyExt;
use tonic::body::Body;

/// Longer messages are shown as their length.
const SHOWN_BYTES_MAX: usize = 4 << 10;

/// The traffic of one server. Only calls that do not overlap are told apart.
#[derive(Clone, Default)]
pub(super) struct Wire(Arc<Mutex<Traffic>>);

#[derive(Default)]
pub(super) struct Traffic {
    pub(super) connections: usize,
    /// The path of each call, with the bodies of its request and its answer.
    calls: Vec<(String, [Vec<u8>; 2])>,
}

impl Wire {
    pub(super) fn traffic(&self) -> MutexGuard<'_, Traffic> {
        self.0.lock().unwrap()
    }

    pub(super) fn record_connection(&self) {
        self.traffic().connections += 1;
    }

    pub(super) fn record_request(&self, request: http::Request<Body>) -> http::Request<Body> {
        let path = request.uri().path().to_owned();
        self.traffic().calls.push((path, Default::default()));
        request.map(|body| self.record(body, 0))
    }

    pub(super) fn record_answer(&self, answer: http::Response<Body>) -> http::Response<Body> {
        answer.map(|body| self.record(body, 1))
    }

    fn record(&self, body: Body, side: usize) -> Body {
        let wire = self.clone();
        Body::new(body.map_frame(move |frame| {
            if let (Some(data), Some(call)) = (frame.data_ref(), wire.traffic().calls.last_mut()) {
                call.1[side].extend_from_slice(data);
            }
            frame
        }))
    }

    /// One line per call: its path, its request and its answer.
    pub(super) fn lines(&self) -> Vec<String> {
        let show = |bytes: &[u8]| match bytes.len() {
            1..=SHOWN_BYTES_MAX => bytes.iter().map(|byte| format!("{byte:02x}")).collect(),
            length => format!("({length} bytes)"),
        };
        let traffic = self.traffic();
        let calls = traffic.calls.iter();
        calls
            .map(|(path, [request, answer])| format!("{path} {} {}", show(request), show(answer)))
            .collect()
    }
}
