//! An outside program trades with five real processes, of which one is killed.

#[path = "../../processes.rs"]
mod processes;

use processes::job_process::Process;
use processes::{Program, result};
use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::time::Duration;

const ORDERS: u64 = 300;

/// Hands in an order until some machine has answered it.
fn order(machines: &[Process], number: u64, order: &str) {
    for at in number as usize.. {
        let output = machines[at % 5].stdout();
        let address = output.lines().find_map(|line| line.strip_prefix("accepting orders at "));
        let Some(Ok(mut stream)) = address.map(TcpStream::connect) else { continue };
        stream.set_read_timeout(Some(Duration::from_secs(10))).unwrap();
        let mut answer = String::new();
        let asked = writeln!(stream, "{number} {order}");
        if asked.is_ok() && BufReader::new(stream).read_line(&mut answer).is_ok_and(|n| n > 0) {
            return;
        }
    }
}

fn trade(book: &Program, mut machines: Vec<Process>, kills: bool) -> Vec<String> {
    for number in 1..=ORDERS {
        let what = if number * 7 % 3 == 0 { "buy" } else { "sell" };
        order(&machines, number, &format!("{what} {}", 50 + number * 31 % 40));
        if kills && number == ORDERS / 2 {
            machines[2].kill();
            machines[2] = book.start(5, "again");
        }
    }
    order(&machines, 0, "end 0");
    machines.iter().map(result).collect()
}

#[test]
fn each_order_counts_once_although_a_machine_dies() {
    let book = Program::new(env!("CARGO_BIN_EXE_book"));
    let start = |name: &str| (0..5).map(|n| book.start(5, &format!("{name}-{n}"))).collect::<Vec<_>>();
    let undisturbed = trade(&book, start("well"), false);
    assert!(undisturbed[0].len() > 100 && undisturbed.iter().all(|result| *result == undisturbed[0]));
    assert_eq!(trade(&book, start("killed"), true), undisturbed);
}
