//! Tests IRC clients on a gateway with a simulated grid. RFC 2812 and the IRCv3 specifications
//! define the expected replies.

mod world;

use chatroom_machine::{Dialled, Disconnect, Halt, Instant, Machine, Role};
use world::{ASLEEP, SET_BACK, World};

#[test]
fn registration_requires_nick_user_and_cap_end() {
    let mut world = World::new();
    let conn = world.accept();
    assert_eq!(world.reply_codes(conn, "JOIN #lobby"), ["451"]);
    assert_eq!(world.reply_codes(conn, "NICK"), ["431"]);
    assert_eq!(world.reply_codes(conn, "NICK 9to5"), ["432"]);
    assert_eq!(world.reply_codes(conn, "USER ann"), ["461"]);
    assert_eq!(
        world.request(conn, "CAP LS 302"),
        [
            ":irc.chatroom CAP * LS :batch cap-notify draft/chathistory echo-message message-tags server-time"
        ]
    );
    assert_eq!(world.request(conn, "NICK ann"), [""; 0]);
    assert_eq!(world.request(conn, "USER ann 0 * :Ann"), [""; 0]);
    assert_eq!(
        world.request(conn, "CAP REQ :server-time sasl"),
        [":irc.chatroom CAP ann NAK :server-time sasl"]
    );
    assert_eq!(
        world.request(conn, "CAP LIST"),
        [":irc.chatroom CAP ann LIST :cap-notify"]
    );
    // Version 302 includes it: it can be requested, but not disabled.
    assert_eq!(
        world.request(conn, "CAP REQ cap-notify"),
        [":irc.chatroom CAP ann ACK :cap-notify"]
    );
    assert_eq!(
        world.request(conn, "CAP REQ -cap-notify"),
        [":irc.chatroom CAP ann NAK :-cap-notify"]
    );
    assert_eq!(world.reply_codes(conn, "CAP XX"), ["410"]);
    let numbers = [
        "001", "002", "003", "004", "005", "251", "254", "255", "265", "266", "422",
    ];
    assert_eq!(world.reply_codes(conn, "CAP END"), numbers);
    assert_eq!(world.reply_codes(conn, "USER ann 0 * :Ann"), ["462"]);
    assert_eq!(
        world.request(conn, "ping a b"),
        [":irc.chatroom PONG irc.chatroom :a"]
    );
    assert_eq!(world.reply_codes(conn, "PING"), ["461"]);
    assert_eq!(world.reply_codes(conn, "XYZZY"), ["421"]);

    let other = world.accept();
    assert_eq!(world.reply_codes(other, "NICK ANN"), ["433"]);
    assert_eq!(world.request(other, "NICK bob"), [""; 0]);
}

#[test]
fn client_whose_role_is_too_low_is_told_so() {
    let mut world = World::new();
    let conn = world.accept();
    world.limit(conn, Role::Read);
    assert_eq!(
        world.request(conn, "NICK ann"),
        ["ERROR :Closing link: \"NICK\" is not allowed for the role read: expected write"]
    );
}

#[test]
fn rooms_are_relayed_as_channels() {
    let mut world = World::new();
    let ann = world.sign_in("ann", "");
    let bob = world.sign_in("bob", "echo-message");
    assert_eq!(
        world.request(ann, "JOIN #Lobby"),
        [
            ":ann!ann@irc.chatroom JOIN #lobby",
            ":irc.chatroom 353 ann = #lobby :ann",
            ":irc.chatroom 366 ann #lobby :End of names"
        ]
    );
    assert_eq!(
        world.reply_codes(bob, "JOIN lobby,#lobby,#rust"),
        ["403", "JOIN", "353", "366", "JOIN", "353", "366"]
    );
    assert_eq!(world.read(ann), [":bob!bob@irc.chatroom JOIN #lobby"]);
    let joins = ["ann joins #lobby", "bob joins #lobby", "bob joins #rust"];
    assert_eq!(world.deliver(0), joins);

    assert_eq!(world.request(ann, "PRIVMSG #lobby :hi  there"), [""; 0]);
    assert_eq!(
        world.request(bob, "PRIVMSG #lobby :\x01ACTION \x02waves\x01"),
        [""; 0]
    );
    let told = ["ann tells #lobby hi  there", "bob tells #lobby /me waves"];
    assert_eq!(world.deliver(0), told);
    let waves = ":bob!bob@irc.chatroom PRIVMSG #lobby :\x01ACTION waves\x01";
    assert_eq!(world.read(ann), [waves]);
    assert_eq!(
        world.read(bob),
        [":ann!ann@irc.chatroom PRIVMSG #lobby :hi  there", waves]
    );

    assert_eq!(world.reply_codes(ann, "PRIVMSG #rust :hi"), ["404"]);
    assert_eq!(world.reply_codes(ann, "PRIVMSG bob :hi"), ["531"]);
    assert_eq!(world.reply_codes(ann, "PRIVMSG nobody :hi"), ["401"]);
    assert_eq!(world.reply_codes(ann, "PRIVMSG #lobby :"), ["412"]);
    assert_eq!(world.reply_codes(ann, "PRIVMSG"), ["411"]);
    for line in [
        "NOTICE #rust :hi",
        "NOTICE bob :hi",
        "NOTICE nobody :hi",
        "NOTICE",
    ] {
        assert_eq!(world.request(ann, line), [""; 0], "{line}");
    }
    assert_eq!(world.reply_codes(ann, "TOPIC #lobby :x"), ["482"]);
    assert_eq!(world.reply_codes(ann, "TOPIC #nowhere"), ["403"]);
    assert_eq!(world.reply_codes(ann, "MODE #lobby"), ["324"]);
    assert_eq!(world.reply_codes(ann, "WHO #lobby"), ["352", "352", "315"]);
    assert_eq!(
        world.reply_codes(ann, "WHOIS bob"),
        ["311", "312", "319", "318"]
    );
    assert_eq!(world.reply_codes(bob, "AWAY :lunch"), ["306"]);
    assert_eq!(
        world.request(ann, "WHOIS bob")[..3],
        [
            ":irc.chatroom 311 ann bob bob irc.chatroom * :bob",
            ":irc.chatroom 312 ann bob irc.chatroom :A server of the grid",
            ":irc.chatroom 301 ann bob :lunch",
        ]
    );
    assert_eq!(
        world.request(ann, "USERHOST bob ann"),
        [":irc.chatroom 302 ann :bob=-bob@irc.chatroom ann=+ann@irc.chatroom"]
    );
    assert_eq!(world.reply_codes(bob, "AWAY"), ["305"]);
    assert_eq!(world.reply_codes(ann, "WHOWAS bob"), ["406", "369"]);
    assert_eq!(
        world.reply_codes(ann, "NAMES #none,nothing"),
        ["366", "366"]
    );
    assert_eq!(world.reply_codes(ann, "LIST"), ["321", "322", "322", "323"]);
    assert_eq!(world.reply_codes(ann, "PART #rust"), ["442"]);

    assert_eq!(
        world.request(ann, "NICK anna"),
        [":ann!ann@irc.chatroom NICK anna"]
    );
    assert_eq!(
        world.request(ann, "PART #lobby :lunch"),
        [":anna!ann@irc.chatroom PART #lobby :lunch"]
    );
    assert_eq!(
        world.deliver(0),
        ["ann becomes anna", "anna leaves #lobby lunch"]
    );
    world.bytes(ann, "QUIT :bye\r\n");
    assert_eq!(world.read(ann), ["ERROR :Closing link: Quit: bye"]);
    assert_eq!(world.closed, [ann]);
}

#[test]
fn people_on_other_servers_join_and_quit_with_them() {
    let mut world = World::new();
    world.receive("delivered 1 2026-12-18T15:32:30.000Z bob joins #lobby");
    let ann = world.sign_in("ann", "server-time message-tags");
    assert!(world.request(ann, "JOIN #lobby")[1].ends_with("353 ann = #lobby :ann bob"));
    world.deliver(0);
    world.receive("delivered 1 2026-12-18T15:32:30.000Z bob tells #lobby hello");
    assert_eq!(
        world.read(ann),
        [
            "@time=2026-12-18T15:32:30.000Z;msgid=1797607950000-7687ac66 :bob!bob@server1.chatroom PRIVMSG #lobby :hello"
        ]
    );
    // Another person with the client's name.
    world.receive("delivered 1 2026-12-18T15:32:32.000Z ann joins #lobby");
    world.receive("delivered 1 2026-12-18T15:32:33.000Z ann tells #lobby a\u{202e}b");
    world.receive("delivered 1 program\x1b\rQUIT");
    world.receive("down 1");
    let lines = world.read(ann);
    let lines: Vec<_> = lines
        .iter()
        .map(|line| line.split_once(' ').expect("it has tags").1)
        .collect();
    assert_eq!(
        lines,
        [
            ":ann|1!ann@server1.chatroom JOIN #lobby",
            ":ann|1!ann@server1.chatroom PRIVMSG #lobby :a\u{202e}b",
            ":program|1!program@server1.chatroom PRIVMSG #lobby :program\u{fffd}\u{fffd}QUIT",
            ":ann|1!ann@server1.chatroom QUIT :Server 1 went down",
            ":bob!bob@server1.chatroom QUIT :Server 1 went down",
        ]
    );
}

#[test]
fn failover_to_another_server_is_invisible_to_clients() {
    fail_over(&["alive 0,1"], "down 0");
    fail_over(&["down 0", "alive 1"], "up 0");
}

/// The next server reports the death of the previous one in `past`, and `later` after it.
fn fail_over(past: &[&str], later: &str) {
    let mut world = World::new();
    let ann = world.sign_in("ann", "echo-message");
    world.receive("delivered 1 2026-12-18T15:32:30.000Z bob joins #lobby");
    world.request(ann, "JOIN #lobby");
    world.deliver(0);
    world.request(ann, "PRIVMSG #lobby :one");
    let grid = world.grid.expect("there is a connection");
    world.read(grid);
    // The server forwarded the text before it died.
    let lost = world
        .gateway
        .handle_disconnected(world.now, grid, Disconnect::Broken);
    lost.expect("it was open");
    world.drain();
    world.request(ann, "PRIVMSG #lobby :two");
    world.pass(10);
    assert_eq!(world.dials, 2);
    let grid = world.grid.expect("it is dialled");
    world
        .gateway
        .handle_dialled(world.now, grid, Dialled::Connected)
        .expect("it is dialled");
    world.drain();
    world.read(grid);
    world.receive("delivered 1 2026-12-18T15:32:30.000Z bob joins #lobby");
    world.receive("delivered 0 2026-12-18T15:32:30.000Z ann joins #lobby");
    world.receive("delivered 0 2026-12-18T15:32:30.001Z ann tells #lobby one");
    past.iter().for_each(|line| world.receive(line));
    assert_eq!(
        world.deliver(1),
        [
            "ann joins #lobby",
            "ann tells #lobby one",
            "ann tells #lobby two"
        ]
    );
    world.receive(later);
    world.pass(1_000);
    let said = |text: &str| format!(":ann!ann@irc.chatroom PRIVMSG #lobby :{text}");
    assert_eq!(world.read(ann), [said("one"), said("two")]);
}

#[test]
fn flooding_clients_are_throttled_and_silent_ones_disconnected() {
    let mut world = World::new();
    let ann = world.sign_in("ann", "");
    let new = world.accept();
    world.bytes(ann, &"PING a\r\n".repeat(100));
    assert!(world.read(ann).len() < 50);
    world.pass(20_000);
    assert!(world.read(ann).len() > 50);
    world.pass(11_000);
    assert_eq!(
        world.read(new),
        ["ERROR :Closing link: Registration timeout"]
    );
    world.pass(50_000);
    assert_eq!(world.read(ann), ["PING irc.chatroom"]);
    world.pass(60_000);
    assert_eq!(world.read(ann), ["ERROR :Closing link: Ping timeout"]);
    assert_eq!(
        world
            .closed
            .iter()
            .filter(|conn| [ann, new].contains(conn))
            .count(),
        2
    );
}

#[test]
fn messages_have_the_right_time_after_the_machine_was_asleep() {
    let mut world = World::new();
    world.now = ASLEEP;
    world.pass(10);
    world.connect();
    world.enter("ann", "");
    let grid = world.grid.expect("there is a connection");
    let sent = world.read(grid);
    assert!(
        sent[0].starts_with("broadcast 2026-12-18T17:32:30."),
        "{sent:?}"
    );
}

#[test]
fn servers_are_watched_after_the_clock_was_set_back() {
    let mut world = World::new();
    world.now = Instant::from_micros(SET_BACK.as_micros() - 100_000);
    world.pass(10);
    world.connect();
    let ann = world.sign_in("ann", "");
    let dials = world.dials;
    world.pass(200);
    world.request(ann, "PING now");
    world.pass(5_000);
    assert!(world.dials > dials, "the server does not answer");
}

#[test]
fn clients_are_not_silent_while_their_lines_wait() {
    let mut world = World::new();
    let ann = world.enter("ann", "");
    world.bytes(ann, &"PRIVMSG #lobby :a pasted line\r\n".repeat(900));
    let mut said = 0;
    for _ in 0..240 {
        said += world.deliver(0).len();
        world.receive("alive 0,1");
        world.pass(1_000);
    }
    assert_eq!((said, world.read(ann)), (901, vec![]));
}

#[test]
fn nicks_of_former_clients_can_be_used_elsewhere() {
    let mut world = World::new();
    let ann = world.enter("ann", "");
    let bob = world.enter("bob", "");
    world.deliver(0);
    // Ann leaves the room, then changes her nick, or quits.
    world.request(ann, "PART #lobby");
    world.deliver(0);
    world.request(ann, "NICK anna");
    world.read(bob);
    world.receive("delivered 0 2026-12-18T15:33:00.000Z ann joins #lobby");
    assert_eq!(world.read(bob), [":ann!ann@server0.chatroom JOIN #lobby"]);
}

#[test]
fn clients_who_leave_at_once_are_shown_once() {
    let mut world = World::new();
    let bob = world.enter("bob", "");
    world.deliver(0);
    for last in ["PART #lobby\r\nNICK anna", "PART #lobby\r\nQUIT", "QUIT"] {
        let ann = world.sign_in("ann", "");
        world.bytes(ann, &format!("JOIN #lobby\r\n{last}\r\n"));
        assert_eq!(world.read(bob).len(), 2, "ann comes and goes");
        world.deliver(0);
        assert_eq!(world.read(bob), [""; 0], "{last}");
    }
}

#[test]
fn shutdown_is_announced_to_clients_and_grid() {
    let mut world = World::new();
    let ann = world.enter("ann", "");
    world.deliver(0);
    world.gateway.handle_shutdown(world.now);
    world.drain();
    let grid = world.grid.expect("there is a connection");
    let sent = world.read(grid);
    assert!(
        sent.iter()
            .any(|line| line.ends_with("ann quits Gateway shutting down")),
        "{sent:?}"
    );
    assert_eq!(world.halt, None);
    world.read(ann);
    assert_eq!(world.halt, Some(Halt::Done));
}

#[test]
fn notices_stay_notices() {
    let mut world = World::new();
    let ann = world.enter("ann", "");
    let bob = world.enter("bob", "");
    world.deliver(0);
    world.read(ann);
    for line in [
        "NOTICE #lobby :I am a bot",
        "NOTICE #lobby :\x01VERSION x\x01",
    ] {
        assert_eq!(world.request(bob, line), [""; 0]);
    }
    let told = ["bob tells #lobby /notice I am a bot"];
    assert_eq!(world.deliver(0), told);
    assert_eq!(
        world.read(ann),
        [":bob!bob@irc.chatroom NOTICE #lobby :I am a bot"]
    );
    // Every part of a long one is a notice too.
    world.receive(&format!(
        "delivered 1 2026-12-18T15:32:30.000Z cyd tells #lobby /notice {}",
        "x".repeat(2000)
    ));
    let lines = world.read(ann);
    assert!(lines.len() > 3 && lines.iter().all(|line| line.contains(" NOTICE #lobby :x")));
}

#[test]
fn messages_can_have_several_recipients() {
    let mut world = World::new();
    let ann = world.sign_in("ann", "");
    world.request(ann, "JOIN #a,#b");
    world.deliver(0);
    assert_eq!(world.reply_codes(ann, "PRIVMSG #a,#c,#b :hi"), ["404"]);
    assert_eq!(world.deliver(0), ["ann tells #a hi", "ann tells #b hi"]);
    // Each of them gets it once, and the first ten.
    assert_eq!(world.request(ann, "PRIVMSG #a,#A :hi"), [""; 0]);
    assert_eq!(world.deliver(0), ["ann tells #a hi"]);
    let many: Vec<_> = (0..12).map(|room| format!("#{room}")).collect();
    let many = many.join(",");
    world.request(ann, &format!("JOIN {many}"));
    world.deliver(0);
    assert_eq!(
        world.reply_codes(ann, &format!("PRIVMSG {many} :hi")),
        ["407"]
    );
    assert_eq!(world.deliver(0).len(), 10);
}

#[test]
fn queries_are_answered_for_what_they_name() {
    let mut world = World::new();
    let ann = world.sign_in("ann", "");
    let bob = world.accept();
    // A real name may be empty.
    world.bytes(bob, "NICK bob\r\nUSER bob 0 * :\r\n");
    assert!(world.read(bob)[0].contains(" 001 bob "));
    world.receive("delivered 1 2026-12-18T15:32:30.000Z cyd joins #one");
    world.request(ann, "JOIN #lobby");
    let mut answers = |line: &str, number: &str| {
        let lines = world.request(ann, line);
        let part = format!(":irc.chatroom {number} ann ");
        let found = lines.iter().filter_map(|line| line.strip_prefix(&part));
        found.map(str::to_owned).collect::<Vec<_>>()
    };
    assert_eq!(answers("LIST #one", "322"), ["#one 1 :"]);
    assert_eq!(answers("LIST #none,#lobby", "322"), ["#lobby 1 :"]);
    assert_eq!(answers("LIST", "322"), ["#lobby 1 :", "#one 1 :"]);
    let cyd = "* cyd server1.chatroom server1.chatroom cyd H :0 cyd";
    assert_eq!(answers("WHO cyd", "352"), [cyd]);
    assert_eq!(answers("WHO C*", "352"), [cyd]);
    for all in ["WHO", "WHO *", "WHO 0"] {
        assert_eq!(answers(all, "352").len(), 3, "{all}");
    }
    assert_eq!(answers("WHO nobody", "352"), [""; 0]);
    assert_eq!(answers("WHO C*", "315"), ["C* :End of who"]);
    assert_eq!(answers("WHOIS CYD", "318"), ["CYD :End of whois"]);
    assert_eq!(answers("MODE #lobby", "324"), ["#lobby +n"]);
    assert_eq!(answers("MODE #none", "403").len(), 1);
    assert_eq!(answers("MODE cyd", "502").len(), 1);
    assert_eq!(answers("MODE nobody", "401").len(), 1);
    let features = answers("VERSION", "005").concat();
    for token in ["CHANMODES=b,,,n", "CLIENTTAGDENY=*", "PRIVMSG:10"] {
        assert!(features.contains(token), "{features}");
    }
    assert_eq!(
        features
            .split(" :")
            .next()
            .expect("it has tokens")
            .split(' ')
            .count(),
        13
    );
}

#[test]
fn no_line_is_longer_than_clients_accept() {
    let mut world = World::new();
    let ann = world.enter("ann", "");
    let bob = world.enter("bob", "");
    world.deliver(0);
    world.read(ann);
    let long = "é".repeat(245);
    let mut lines = world.request(bob, &format!("AWAY :{long}"));
    lines.extend(world.request(ann, "WHOIS bob"));
    lines.extend(world.request(ann, &format!("PING {long}")));
    world.bytes(bob, &format!("QUIT :{long}\r\n"));
    lines.extend(world.read(ann));
    assert!(lines.iter().any(|line| line.contains(" QUIT :Quit: é")));
    for line in lines {
        assert!(line.len() <= 510, "{line}");
    }
    assert_eq!(
        world.reply_codes(ann, &format!("PRIVMSG #lobby :{}", "x".repeat(500))),
        ["417"]
    );
    let tags = "t".repeat(4094);
    assert_eq!(world.request(ann, &format!("@{tags} PING a")).len(), 1);
    assert_eq!(world.reply_codes(ann, &format!("@{tags}t PING a")), ["417"]);
}

#[test]
fn people_with_one_name_are_shown_with_their_servers() {
    let mut world = World::new();
    let bob = world.enter("bob", "");
    world.deliver(0);
    for server in [1, 2] {
        world.receive(&format!(
            "delivered {server} 2026-12-18T15:32:30.000Z ann joins #lobby"
        ));
    }
    world.receive("delivered 1 2026-12-18T15:32:30.000Z ann quits");
    assert_eq!(
        world.read(bob),
        [
            ":ann!ann@server1.chatroom JOIN #lobby",
            ":ann!ann@server1.chatroom NICK ann|1",
            ":ann|2!ann@server2.chatroom JOIN #lobby",
            ":ann|1!ann@server1.chatroom QUIT :Quit: ",
            ":ann|2!ann@server2.chatroom NICK ann",
        ]
    );
    // A client with that name keeps it.
    world.sign_in("ann", "");
    assert_eq!(world.read(bob), [":ann!ann@server2.chatroom NICK ann|2"]);
}

#[test]
fn distant_servers_are_dialled_more_patiently() {
    let mut world = World::new();
    let grid = world.grid.expect("there is a connection");
    let lost = world
        .gateway
        .handle_disconnected(world.now, grid, Disconnect::Broken);
    lost.expect("it was open");
    world.drain();
    world.pass(1_200);
    assert_eq!(world.dials, 3, "the first one took too long");
    world.pass(1_800);
    world.connect();
}
