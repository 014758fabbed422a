//! The chat among boxes (the server processes of a GoOvid configuration), which know each other by
//! their addresses.

use chatroom_chat::{Chat, ChatEvent};
use chatroom_core::{CloseReason, Config, Context, Limits, Protocol, Receipt, Resumes};
use chatroom_machine::{Conn, Instant, Role};

type Cx<'a> = Context<'a, ChatEvent>;

/// The chat, in which `alive` (which asks who is up) lists names instead of ids.
#[derive(Debug)]
pub(super) struct Room {
    chat: Chat,
    names: Vec<String>,
}

pub(super) enum Command<'a> {
    Alive,
    Other(<Chat as Protocol>::Command<'a>),
}

impl Protocol for Room {
    const WORD: &'static str = Chat::WORD;
    const RESUMES: Option<Resumes<Self>> = Some(Resumes {
        lost: |room, cx, peer, count| room.chat.lost(cx, peer, count),
    });
    type Event = ChatEvent;
    /// The names of all servers, by id.
    type Options = Vec<String>;
    type Command<'a> = Command<'a>;

    fn new(config: &Config<Vec<String>>) -> Self {
        let mut chat = Config::new(config.id, config.servers);
        chat.limits = config.limits.clone();
        Self {
            chat: Chat::new(&chat),
            names: config.protocol.clone(),
        }
    }

    fn longest_command(limits: &Limits) -> usize {
        Chat::longest_command(limits)
    }

    fn longest_published(limits: &Limits) -> usize {
        Chat::longest_published(limits)
    }

    fn parse<'a>(limits: &Limits, line: &'a str) -> Result<Command<'a>, String> {
        match line {
            "alive" => Ok(Command::Alive),
            _ => Chat::parse(limits, line).map(Command::Other),
        }
    }

    fn needed_role(command: &Command<'_>) -> Role {
        match command {
            Command::Alive => Role::Read,
            Command::Other(command) => Chat::needed_role(command),
        }
    }

    fn peer_up(&mut self, cx: &mut Cx<'_>, peer: u32) {
        self.chat.peer_up(cx, peer);
    }

    fn peer_down(&mut self, cx: &mut Cx<'_>, peer: u32) {
        self.chat.peer_down(cx, peer);
    }

    fn message(
        &mut self,
        cx: &mut Cx<'_>,
        peer: u32,
        conn: Conn,
        text: &[u8],
    ) -> Result<Receipt, CloseReason> {
        self.chat.message(cx, peer, conn, text)
    }

    fn command(&mut self, cx: &mut Cx<'_>, client: Conn, command: Command<'_>) {
        match command {
            Command::Alive => {
                let names = cx.alive().into_iter().map(|id| &*self.names[id as usize]);
                let names: Vec<_> = names.collect();
                cx.reply(client, format!("alive {}\n", names.join(",")).as_bytes());
            }
            Command::Other(command) => self.chat.command(cx, client, command),
        }
    }

    fn status(&mut self, cx: &mut Cx<'_>, client: Conn) {
        self.chat.status(cx, client);
    }

    fn timeout(&mut self, cx: &mut Cx<'_>) {
        self.chat.timeout(cx);
    }

    fn next_timeout(&self) -> Option<Instant> {
        self.chat.next_timeout()
    }

    fn ending(&mut self, cx: &mut Cx<'_>) {
        self.chat.ending(cx);
    }

    fn shared(&self, from: u64, to: u64) -> &[u8] {
        self.chat.shared(from, to)
    }
}
