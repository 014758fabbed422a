//! The typed client, with the test as its server.

use crate::values::{Call, Race, ranking};
use chatroom_entity::client::{Config, Entities};
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::thread;

fn read_frame(input: &mut BufReader<TcpStream>) -> String {
    let mut length = Vec::new();
    input.read_until(b'-', &mut length).unwrap();
    length.pop();
    let mut frame = vec![0; String::from_utf8(length).unwrap().parse().unwrap()];
    input.read_exact(&mut frame).unwrap();
    String::from_utf8(frame).unwrap()
}

/// Plays a server of version 0.1.0 that has had a call with these arguments, until it is repeated.
fn serve_retry(listener: &TcpListener, first_attempt: &str) {
    let mut input = BufReader::new(listener.accept().unwrap().0);
    loop {
        let request = read_frame(&mut input);
        let fields: Vec<_> = request.split('\t').collect();
        let is_retry = fields.contains(&first_attempt);
        let reply = match fields[0] {
            "codes" => "codes".to_owned(),
            "@grid entities" => "entities".to_owned(),
            "call" if !is_retry => format!("{}\trejected\tanother call", fields[1]),
            _ => format!("{}\tok\t7", fields[1]),
        };
        write!(input.get_mut(), "{}-{reply}", reply.len()).unwrap();
        if is_retry {
            return;
        }
    }
}

#[test]
fn a_retry_finds_the_attempt_of_a_client_that_sorted_its_arguments() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let sorted = r#"{"ranking":{"ann":2,"max":3,"zoe":1}}"#;
    let server = thread::spawn(move || serve_retry(&listener, sorted));
    let race = Entities::new(Config::new([address]).unwrap()).get::<Race>("a");
    let call = Call::Rank { ranking: ranking() };
    assert_eq!(race.call_idempotent::<u32>("heat", call).unwrap(), 7);
    server.join().unwrap();
}
