//! Ordinary code on the simulated system. Each case runs in a child process, as a simulation must.
#![expect(
    clippy::unwrap_used,
    clippy::disallowed_methods,
    reason = "tests of the system's own calls"
)]

use std::{
    collections::{BTreeSet, HashSet},
    env,
    fs::{self, File},
    io::{ErrorKind, Read, Write},
    net::{TcpListener, TcpStream},
    process::Command,
    sync::mpsc,
    thread,
    time::{Duration, Instant, SystemTime},
};

use holdfast_sim_os::{self as os, Disk, Link, Machine, Process};
use libtest_mimic::{Arguments, Trial};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

const SECOND: Duration = Duration::from_secs(1);
const CASES: [(&str, fn()); 6] = [
    ("runtimes_and_pools_repeat", runtimes_and_pools_repeat),
    ("links_delay_and_break", links_delay_and_break),
    ("a_kill_runs_no_destructor", a_kill_runs_no_destructor),
    (
        "a_power_loss_keeps_what_was_synced",
        a_power_loss_keeps_what_was_synced,
    ),
    ("disks_fill_and_fail", disks_fill_and_fail),
    (
        "machines_have_their_own_clocks",
        machines_have_their_own_clocks,
    ),
];

fn main() {
    if let [_, flag, name, seed] = &env::args().collect::<Vec<_>>()[..]
        && flag == "--simulate"
    {
        let (_, case) = CASES.iter().find(|(known, _)| known == name).unwrap();
        os::run(seed.parse().unwrap(), case);
        assert_eq!(os::panics(), [""; 0]);
        return println!("{}", os::trace_hash());
    }
    let trials = CASES.map(|(name, _)| {
        Trial::test(name, move || {
            let [first, again, other] = ["1", "1", "2"].map(|seed| simulate(name, seed));
            assert_eq!(first, again);
            assert_ne!(first, other);
            Ok(())
        })
    });
    libtest_mimic::run(&Arguments::from_args(), trials.into()).exit();
}

fn simulate(name: &str, seed: &str) -> String {
    let mut command = Command::new(env::current_exe().unwrap());
    let output = command.args(["--simulate", name, seed]).output().unwrap();
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{}: {errors}", output.status);
    String::from_utf8(output.stdout).unwrap()
}

/// Runs `work` as a process, and returns its result.
fn on<T: Send + 'static>(machine: Machine, work: impl FnOnce() -> T + Send + 'static) -> T {
    let (sender, result) = mpsc::channel();
    machine.spawn("work", move || sender.send(work()).is_err().into());
    result
        .recv()
        .unwrap_or_else(|_| panic!("{:?}", os::panics()))
}

fn echo_server(machine: Machine) -> Process {
    machine.set_cores(4);
    let serve = async {
        let listener = tokio::net::TcpListener::bind("0.0.0.0:7").await.unwrap();
        loop {
            let (mut from, mut to) = listener.accept().await.unwrap().0.into_split();
            tokio::spawn(async move { tokio::io::copy(&mut from, &mut to).await });
        }
    };
    let server = machine.spawn("echo", || {
        tokio::runtime::Runtime::new().unwrap().block_on(serve)
    });
    thread::sleep(SECOND);
    server
}

fn runtimes_and_pools_repeat() {
    echo_server(Machine::new("server"));
    let client = || async {
        let mut stream = tokio::net::TcpStream::connect("server:7").await.unwrap();
        for _ in 0..200 {
            let draw = || {
                HashSet::<u64>::from_iter(0..100)
                    .into_iter()
                    .next()
                    .unwrap()
            };
            let number = tokio::task::spawn_blocking(draw).await.unwrap() ^ rand::random::<u64>();
            stream.write_u64(number).await.unwrap();
            assert_eq!(stream.read_u64().await.unwrap(), number);
            tokio::time::sleep(18 * SECOND).await;
        }
    };
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let clients: tokio::task::JoinSet<_> = (0..10).map(|_| client()).collect();
        clients.join_all().await;
    });
    assert_eq!(os::now().as_secs() / 60, 60);
}

fn links_delay_and_break() {
    let here = Process::current().machine();
    let there = Machine::new("server");
    let connect = || TcpStream::connect_timeout(&(there.ip(), 7).into(), SECOND);
    assert_eq!(connect().unwrap_err().kind(), ErrorKind::ConnectionRefused);
    let server = echo_server(there);
    let mut stream = &connect().unwrap();
    stream.set_read_timeout(Some(10 * SECOND)).unwrap();
    let mut read = move || stream.read(&mut [0; 8]).map_err(|e| e.kind());

    os::set_link(there, here, Link::Down);
    stream.write_all(b"abc").unwrap();
    assert_eq!(read(), Err(ErrorKind::WouldBlock));
    assert_eq!(connect().unwrap_err().kind(), ErrorKind::TimedOut);
    os::set_link(there, here, Link::Up(4 * SECOND));
    let healed = Instant::now();
    assert_eq!(read(), Ok(3));
    assert!(healed.elapsed() >= 3 * SECOND);

    server.pause();
    stream.write_all(b"de").unwrap();
    assert_eq!(read(), Err(ErrorKind::WouldBlock));
    server.resume();
    assert_eq!(read(), Ok(2));

    there.lose_power();
    assert_eq!(read(), Err(ErrorKind::WouldBlock));
    stream.write_all(b"f").unwrap();
    assert_eq!(read(), Err(ErrorKind::ConnectionReset));
}

fn a_kill_runs_no_destructor() {
    let machine = Machine::new("server");
    let lock = move || {
        let file = File::create(machine.dir().join("lock")).unwrap();
        file.try_lock().ok().map(|()| file)
    };
    let (sender, receiver) = mpsc::channel::<()>();
    let process = machine.spawn("server", move || {
        let _held = (
            sender,
            lock().unwrap(),
            TcpListener::bind("0.0.0.0:7").unwrap(),
        );
        println!("ready");
        thread::sleep(5 * SECOND);
        0
    });
    thread::sleep(SECOND);
    let mut stream = TcpStream::connect("server:7").unwrap();
    assert!(lock().is_none());
    process.kill();
    assert!(lock().is_some());
    assert_eq!(stream.read(&mut [0]).unwrap(), 0);
    assert_eq!(
        receiver.recv_timeout(10 * SECOND),
        Err(mpsc::RecvTimeoutError::Timeout)
    );
    assert_eq!(
        (process.exit_code(), &*process.stdout()),
        (Some(137), "ready\n")
    );
}

fn a_power_loss_keeps_what_was_synced() {
    let machine = Machine::new("server");
    let path = move || machine.dir().join("log");
    let survivors = (0..50).map(|_| {
        on(machine, move || {
            let mut file = File::create(path()).unwrap();
            file.write_all(&[1; 100]).unwrap();
            file.sync_data().unwrap();
            file.write_all(&[2; 900]).unwrap();
        });
        machine.lose_power();
        let bytes = fs::read(path()).unwrap();
        assert_eq!(bytes[..100], [1; 100]);
        bytes.len()
    });
    assert_eq!(BTreeSet::from_iter(survivors), [100, 512, 1000].into());

    for _ in 0..20 {
        fs::remove_file(path()).unwrap();
        let began = os::now();
        os::create_durably(&path(), b"kept").unwrap();
        assert!(os::now() < began + Duration::from_micros(100));
        machine.lose_power();
        assert_eq!(fs::read(path()).unwrap(), b"kept");
    }
}

fn disks_fill_and_fail() {
    let machine = Machine::new("server");
    on(machine, move || {
        let mut file = File::create(machine.dir().join("log")).unwrap();
        let allocate = |file: &File, len| {
            rustix::fs::fallocate(file, rustix::fs::FallocateFlags::empty(), 0, len)
        };
        allocate(&file, 4).unwrap();
        machine.set_disk(Disk::Full);
        assert_eq!(rustix::fs::statvfs(machine.dir()).unwrap().f_bavail, 0);
        assert_eq!(allocate(&file, 8), Err(rustix::io::Errno::NOSPC));
        file.write_all(b"fits").unwrap();
        assert_eq!(file.write(b"!").unwrap_err().kind(), ErrorKind::StorageFull);
        machine.set_disk(Disk::Failing);
        assert_eq!(file.sync_all().unwrap_err().raw_os_error(), Some(libc::EIO));
    });
}

fn machines_have_their_own_clocks() {
    let machine = Machine::new("server");
    machine.set_clock(-60_000, -1000);
    thread::sleep(1000 * SECOND);
    let file = move || machine.dir().join("file");
    on(machine, move || fs::write(file(), "text").unwrap());
    let modified = fs::metadata(file()).unwrap().modified().unwrap();
    for time in [modified, on(machine, SystemTime::now)] {
        assert_eq!(time.elapsed().unwrap().as_secs(), 61);
    }
    assert_eq!(fs::canonicalize(file()).unwrap(), file());
}
