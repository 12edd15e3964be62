//! Drives switches without a cluster, for `cargo xtask bench network`.
//!
//! | arguments | function |
//! |---|---|
//! | `hold ADDRESS SOCKET` | holds a container's device in this network namespace, until its input ends |
//! | `node PROGRAM FOLDER ID LISTEN` | runs a node's switch, and answers each line of its input with one line |
//! | `task switch ARGUMENTS…` | is the switch, so that this program can be measured without a build of `revoada` |
//! | `load CLIENT_PID SERVER_PID ADDRESS SECONDS` | sends TCP between the namespaces of two processes, and prints the result |

use std::collections::BTreeMap;
use std::error::Error;
use std::fs::File;
use std::io::{self, Read as _, Write as _};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::os::fd::AsFd as _;
use std::time::{Duration, Instant};

use revoada_switch::{Endpoint, PeerId, PeerRecord, PublicKey, SwitchHandle, SwitchSettings, TunDevice};
use rustix::time::{ClockId, clock_gettime};
use serde_json::json;

type Outcome<T> = Result<T, Box<dyn Error>>;

/// The size of the reads and writes of the load, as in iperf3.
const BLOCK_BYTES: usize = 128 << 10;
/// The number of changes whose time is measured.
const CHANGES: u32 = 1_000;

fn main() -> Outcome<()> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    match arguments.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        ["hold", address, socket] => {
            TunDevice::create(address.parse()?, 16)?.lend(socket.as_ref())?;
            println!("ready");
            io::copy(&mut io::stdin(), &mut io::sink())?;
            Ok(())
        }
        ["node", program, folder, id, listen] => {
            let switch = SwitchHandle::open(SwitchSettings {
                folder: folder.into(),
                program: program.into(),
                node: PeerId(id.parse()?),
                listen: listen.parse()?,
            });
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
            runtime.block_on(node(&switch))
        }
        ["task", "switch", ..] => {
            let has_failed = revoada_switch::switch_main(&std::env::args_os().skip(3).collect::<Vec<_>>())
                != std::process::ExitCode::SUCCESS;
            std::process::exit(has_failed.into())
        }
        ["load", client, server, address, seconds] => load(client, server, address.parse()?, seconds.parse()?),
        _ => Err("the arguments are described in examples/driver.rs".into()),
    }
}

async fn node(switch: &SwitchHandle) -> Outcome<()> {
    let answering = async {
        let read = || io::stdin().lines().next();
        while let Some(line) = tokio::task::spawn_blocking(read).await? {
            println!("{}", answer(switch, &line?).await?);
        }
        Ok(())
    };
    let outcome = tokio::select! {
        () = switch.run(&drop) => Ok(()),
        outcome = answering => outcome,
    };
    switch.end().await?;
    outcome
}

fn endpoint(node: u128, network: u32) -> Endpoint {
    Endpoint {
        node: PeerId(node),
        networks: [format!("network-{network}")].into(),
        is_ingress: false,
    }
}

async fn answer(switch: &SwitchHandle, line: &str) -> Outcome<String> {
    match line.split(' ').collect::<Vec<_>>()[..] {
        ["key"] => return Ok(hex::encode(switch.key().await?.public().0)),
        ["peer", id, key, address] => {
            let (key, address) = (PublicKey(hex::FromHex::from_hex(key)?), address.parse()?);
            switch.set_peer(PeerId(id.parse()?), Some(PeerRecord { key, address }));
        }
        ["endpoint", address, node] => switch.set_endpoint(address.parse()?, Some(endpoint(node.parse()?, 0))),
        ["attach", address, socket] => switch.attach(address.parse()?, socket.as_ref()).await?,
        ["changes", allocations] => {
            return Ok(microseconds_per_change(switch, allocations.parse()?).await?.to_string());
        }
        _ => return Err(format!("unknown request: {line}").into()),
    }
    switch.settle().await?;
    Ok("ok".to_owned())
}

/// Returns the median time from a change until the switch and the disk have it, in a table of this size.
async fn microseconds_per_change(switch: &SwitchHandle, allocations: u32) -> Outcome<u128> {
    let address = |number: u32| Ipv4Addr::from_bits(Ipv4Addr::new(10, 221, 0, 0).to_bits() + number % allocations);
    let table = (0..allocations).map(|number| (address(number), endpoint((number / 10 + 10).into(), number / 5)));
    switch.replace_endpoints(table.collect::<BTreeMap<_, _>>());
    switch.settle().await?;
    let mut times = Vec::new();
    for number in 0..CHANGES {
        let start = Instant::now();
        switch.set_endpoint(address(number), Some(endpoint(9, number)));
        switch.settle().await?;
        times.push(start.elapsed());
    }
    times.sort();
    Ok(times[times.len() / 2].as_micros())
}

fn enter(pid: &str) -> io::Result<()> {
    let namespace = File::open(format!("/proc/{pid}/ns/net"))?;
    Ok(rustix::thread::move_into_link_name_space(namespace.as_fd(), None)?)
}

fn load(client: &str, server: &str, address: Ipv4Addr, seconds: u64) -> Outcome<()> {
    enter(server)?;
    let listener = TcpListener::bind((address, 0))?;
    enter(client)?;
    let mut sender = TcpStream::connect_timeout(&listener.local_addr()?, Duration::from_secs(20))?;
    let (mut receiver, _) = listener.accept()?;
    receiver.set_read_timeout(Some(Duration::from_secs(20)))?;
    std::thread::spawn(move || {
        let block = vec![0x5a; BLOCK_BYTES];
        while sender.write_all(&block).is_ok() {}
    });
    let (start, mut buffer) = (Instant::now(), vec![0; BLOCK_BYTES]);
    let (mut bytes, mut elapsed, mut longest_gap) = (0, Duration::ZERO, Duration::ZERO);
    while elapsed.as_secs() < seconds {
        bytes += receiver.read(&mut buffer)?;
        let now = start.elapsed();
        (longest_gap, elapsed) = (longest_gap.max(now - elapsed), now);
    }
    let processor = Duration::try_from(clock_gettime(ClockId::ProcessCPUTime))?;
    let result = json!({
        "bytes": bytes,
        "seconds": elapsed.as_secs_f64(),
        "longest_gap_seconds": longest_gap.as_secs_f64(),
        "processor_seconds": processor.as_secs_f64(),
    });
    println!("{result}");
    Ok(())
}
