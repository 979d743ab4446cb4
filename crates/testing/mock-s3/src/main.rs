//! `holdfast-mock-s3 PORT` serves buckets in memory on the loopback address, for the Python tests.

use std::{env, error::Error, net::Ipv4Addr};

use holdfast_mock_s3::MockS3;
use tokio::net::TcpListener;

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn Error>> {
    let port = env::args().nth(1).ok_or("usage: holdfast-mock-s3 PORT")?;
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port.parse::<u16>()?)).await?;
    MockS3::new().serve(listener).await;
    Ok(())
}
