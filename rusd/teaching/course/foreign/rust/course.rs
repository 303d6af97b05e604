//! The course's interface: the entries, the messages and the host.  Your code goes in raft.rs.
//!
//! The second half of this file implements the protocol in protocol.md.  You don't need to read it.

#![allow(dead_code)] // the early stages use only part of this file

mod json;
mod raft;

use std::backtrace::Backtrace;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{stdin, BufRead, BufWriter, Write};
use std::os::unix::io::FromRawFd;
use std::panic::{self, AssertUnwindSafe};

pub use json::Json;
use raft::Raft;

/// A leader sends each follower a message at least this often.
pub const HEARTBEAT_TICKS: usize = 3;
/// An election timeout is a random number of ticks between this value and twice this value.
pub const ELECTION_TICKS: usize = 10;

/// A log entry.  Indexes start at 1.  In a no-op, `command` is `None`.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Entry {
    pub index: usize,
    pub term: usize,
    pub command: Option<String>,
}

/// The state machine's contents as of `last_included_index`.  Only the host can interpret `data`.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Snapshot {
    pub last_included_index: usize,
    pub last_included_term: usize,
    pub data: String,
}

/// Returns the command that sets the membership to `members`, such as `{1,2,4}` (stage 8).
pub fn configuration_of(members: &[usize]) -> String {
    let numbers: Vec<String> = sorted_set(members.to_vec()).iter().map(usize::to_string).collect();
    format!("{{{}}}", numbers.join(","))
}

/// Returns the sorted members in `&entry.command` or `&snapshot.data`.  The result is empty if the text has no
/// configuration (stage 8).
pub fn members_of(text: &(impl CommandOrData + ?Sized)) -> Vec<usize> {
    parse_configuration(text.text_or_empty()).map(sorted_set).unwrap_or_default()
}

/// The persistent state from figure 2, and the snapshot from stage 6.
#[derive(Clone, Debug, Default)]
pub struct Persistent {
    pub current_term: usize,
    pub voted_for: Option<usize>,
    pub log: Vec<Entry>,
    pub snapshot: Snapshot,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Role {
    Follower,
    Candidate,
    Leader,
}

/// The server state that the diagrams show.  It doesn't affect grading.
pub struct View<'a> {
    pub role: Role,
    pub state: &'a Persistent,
    pub commit_index: usize,
    pub next_index: &'a BTreeMap<usize, usize>,
    pub match_index: &'a BTreeMap<usize, usize>,
}

/// Declares a struct for each message, with the names that its fields have in the protocol.
macro_rules! messages {
    ($($name:ident { $($field:ident: $kind:ty = $key:literal),* $(,)? })*) => {
        $(
            #[derive(Clone, Debug, Default, PartialEq)]
            pub struct $name {
                pub term: usize,
                $(pub $field: $kind,)*
                /// Free for your own use.
                pub extra: Option<usize>,
            }

            impl From<$name> for Message {
                fn from(message: $name) -> Message {
                    Message::$name(message)
                }
            }
        )*

        #[derive(Clone, Debug, PartialEq)]
        pub enum Message {
            $($name($name),)*
            /// Your own message type, such as `object! {"type": "PreVote", "term": 3}`.
            Own(Json),
        }

        impl Message {
            pub fn term(&self) -> usize {
                match self {
                    $(Message::$name(message) => message.term,)*
                    Message::Own(json) => json["term"].number(),
                }
            }
        }

        impl Wire for Message {
            fn encode(&self) -> Json {
                match self {
                    $(Message::$name(message) => object! {
                        "type": stringify!($name),
                        "term": message.term,
                        $($key: message.$field.encode(),)*
                        "extra": message.extra,
                    },)*
                    Message::Own(json) => json.clone(),
                }
            }

            fn decode(json: &Json) -> Message {
                match json["type"].text() {
                    $(Some(stringify!($name)) => Message::$name($name {
                        term: json["term"].number(),
                        $($field: Wire::decode(&json[$key]),)*
                        extra: Wire::decode(&json["extra"]),
                    }),)*
                    _ => Message::Own(json.clone()),
                }
            }
        }
    };
}

// Each message also has `term` and `extra`.  To omit fields, use `..Default::default()`.
messages! {
    RequestVote {
        candidate_id: usize = "candidateId",
        last_log_index: usize = "lastLogIndex",
        last_log_term: usize = "lastLogTerm",
    }
    RequestVoteReply {
        vote_granted: bool = "voteGranted",
    }
    AppendEntries {
        leader_id: usize = "leaderId",
        prev_log_index: usize = "prevLogIndex",
        prev_log_term: usize = "prevLogTerm",
        entries: Vec<Entry> = "entries",
        leader_commit: usize = "leaderCommit",
        round: usize = "round",
    }
    AppendEntriesReply {
        success: bool = "success",
        match_index: usize = "matchIndex",
        conflict_index: usize = "conflictIndex",
        conflict_term: usize = "conflictTerm",
        round: usize = "round",
    }
    InstallSnapshot {
        leader_id: usize = "leaderId",
        snapshot: Snapshot = "snapshot",
    }
    InstallSnapshotReply {
        match_index: usize = "matchIndex",
    }
}

/// The network, the disk and the state machine of one server.  No method calls back into the Raft.
pub struct Host {
    disk: RefCell<Persistent>,
    seed: RefCell<u64>,
}

impl Host {
    /// Sends a message immediately.  It may be lost, delayed, duplicated or reordered.
    pub fn send(&self, to: usize, message: impl Into<Message>) {
        write(object! {"action": "send", "to": to, "message": message.into().encode()});
    }

    /// Atomically writes the state to disk and syncs it.
    pub fn save(&self, state: &Persistent) {
        self.disk.borrow_mut().clone_from(state);
        write(object! {"action": "save", "values": state.encode()});
    }

    /// Returns the most recently saved state, or the default on a new disk.
    pub fn load(&self) -> Persistent {
        self.disk.borrow().clone()
    }

    /// Applies the next committed entry to the state machine, which is empty after every restart.
    pub fn apply(&self, entry: &Entry) {
        write(object! {"action": "apply", "entry": entry.encode()});
    }

    /// Replaces the state machine's contents with a snapshot.
    pub fn restore(&self, snapshot: &Snapshot) {
        write(object! {"action": "restore", "snapshot": snapshot.encode()});
    }

    /// Answers a client's read from the state machine's current state.
    pub fn answer(&self, read: usize) {
        write(object! {"action": "answer", "read": read});
    }

    /// Returns a random number from `least` to `most`, inclusive.  A repeated run gets the same numbers.
    pub fn random(&self, least: usize, most: usize) -> usize {
        let mut seed = self.seed.borrow_mut();
        *seed = seed.wrapping_mul(6364136223846793005).wrapping_add(1442695040888963407); // Knuth's generator
        least + (*seed >> 33) as usize % (most - least + 1)
    }
}

// -- The protocol ---------------------------------------------------------------------------------------

/// The types that `members_of` takes.
pub trait CommandOrData {
    fn text_or_empty(&self) -> &str;
}

impl CommandOrData for str {
    fn text_or_empty(&self) -> &str {
        self
    }
}

impl CommandOrData for String {
    fn text_or_empty(&self) -> &str {
        self
    }
}

impl CommandOrData for Option<String> {
    fn text_or_empty(&self) -> &str {
        self.as_deref().unwrap_or_default()
    }
}

fn parse_configuration(text: &str) -> Option<Vec<usize>> {
    let (numbers, _) = text.strip_prefix('{')?.split_once('}')?;
    let is_plain = |number: &str| number.len() <= 9 && !number.starts_with('+');
    numbers.split(',').map(|number| number.parse().ok().filter(|_| is_plain(number))).collect()
}

fn sorted_set(mut numbers: Vec<usize>) -> Vec<usize> {
    numbers.sort();
    numbers.dedup();
    numbers
}

trait Wire {
    fn encode(&self) -> Json;
    fn decode(json: &Json) -> Self;
}

macro_rules! wire {
    ($($name:ident { $($field:ident: $key:literal),* })*) => {$(
        impl Wire for $name {
            fn encode(&self) -> Json {
                object! {$($key: self.$field.encode()),*}
            }
            fn decode(json: &Json) -> Self {
                $name { $($field: Wire::decode(&json[$key])),* }
            }
        }
    )*};
}

wire! {
    Entry { index: "index", term: "term", command: "command" }
    Snapshot { last_included_index: "lastIncludedIndex", last_included_term: "lastIncludedTerm", data: "data" }
    Persistent { current_term: "currentTerm", voted_for: "votedFor", log: "log", snapshot: "snapshot" }
}

impl Wire for usize {
    fn encode(&self) -> Json {
        Json::Number(*self)
    }
    fn decode(json: &Json) -> Self {
        json.number()
    }
}

impl Wire for bool {
    fn encode(&self) -> Json {
        Json::Bool(*self)
    }
    fn decode(json: &Json) -> Self {
        json.is_true()
    }
}

impl Wire for String {
    fn encode(&self) -> Json {
        Json::Text(self.clone())
    }
    fn decode(json: &Json) -> Self {
        json.text().unwrap_or_default().to_string()
    }
}

impl<T: Wire> Wire for Option<T> {
    fn encode(&self) -> Json {
        self.as_ref().map_or(Json::Null, T::encode)
    }
    fn decode(json: &Json) -> Self {
        (*json != Json::Null).then(|| T::decode(json))
    }
}

impl<T: Wire> Wire for Vec<T> {
    fn encode(&self) -> Json {
        Json::List(self.iter().map(T::encode).collect())
    }
    fn decode(json: &Json) -> Self {
        json.items().iter().map(T::decode).collect()
    }
}

impl View<'_> {
    fn encode(&self) -> Json {
        let by_peer = |indexes: &BTreeMap<usize, usize>| {
            Json::Object(indexes.iter().map(|(peer, index)| (peer.to_string(), index.encode())).collect())
        };
        object! {
            "role": format!("{:?}", self.role).as_str(),
            "currentTerm": self.state.current_term,
            "votedFor": self.state.voted_for,
            "log": self.state.log.encode(),
            "snapshot": self.state.snapshot.encode(),
            "commitIndex": self.commit_index,
            "nextIndex": by_peer(self.next_index),
            "matchIndex": by_peer(self.match_index),
        }
    }
}

unsafe extern "C" {
    fn dup(descriptor: i32) -> i32;
    fn dup2(from: i32, to: i32) -> i32;
    fn signal(number: i32, handler: extern "C" fn(i32)) -> usize;
    fn _exit(status: i32) -> !;
}

const SIGTERM: i32 = 15;

/// Tells the grader where a call is stuck.  A signal handler shouldn't allocate, but the program exits anyway.
extern "C" fn print_stack(_: i32) {
    let text = format!("The stack of this call:\n{}", Backtrace::force_capture());
    // SAFETY: the descriptor is never closed.  `eprintln!` would fail if the signal interrupted a print.
    unsafe {
        let mut errors = File::from_raw_fd(2);
        let _ = errors.write_all(text.as_bytes());
        _exit(128 + SIGTERM)
    }
}

/// Returns the real standard output, and redirects `println!` to standard error, so that it appears in the trace.
fn take_output() -> File {
    // SAFETY: nothing else owns the new descriptor.
    unsafe {
        let output = File::from_raw_fd(dup(1));
        dup2(2, 1);
        output
    }
}

thread_local! {
    static OUTPUT: RefCell<BufWriter<File>> = RefCell::new(BufWriter::with_capacity(1 << 16, take_output()));
    static HAS_ACTED: Cell<bool> = Cell::default();
    static PANIC: RefCell<String> = RefCell::default();
}

fn write(action: Json) {
    HAS_ACTED.with(|has_acted| has_acted.set(true));
    let mut line = String::with_capacity(512);
    action.write(&mut line);
    line.push('\n');
    OUTPUT.with(|output| output.borrow_mut().write_all(line.as_bytes())).expect("cannot write to the grader");
}

fn flush() {
    OUTPUT.with(|output| output.borrow_mut().flush()).expect("cannot write to the grader");
}

/// Lets a Raft for stages 1 to 7 compile without these methods.  The Raft's own take priority if they are `pub`.
trait WithoutStage8 {
    fn on_add(&self, _: usize) {
        report_missing_method("on_add")
    }
    fn on_remove(&self, _: usize) {
        report_missing_method("on_remove")
    }
}

impl WithoutStage8 for Raft {}

/// Ends the call with an error.  `panic!` would report a location in this file.
fn report_missing_method(name: &str) -> ! {
    let problem = format!("stage 8 needs a method that your Raft lacks: `pub fn {name}(&mut self, server: usize)`");
    PANIC.with(|text| text.replace(problem));
    panic::resume_unwind(Box::new(()))
}

fn serve(servers: &mut BTreeMap<usize, Raft>, call: &Json) -> Json {
    let (kind, server) = (call["call"].text().unwrap_or_default(), call["server"].number());
    if kind == "start" {
        let disk = RefCell::new(Wire::decode(&call["disk"]));
        let host = Host { disk, seed: RefCell::new(call["seed"].number() as u64) };
        servers.insert(server, Raft::new(call["me"].number(), Wire::decode(&call["peers"]), host));
    }
    let raft = servers.get_mut(&server).expect("the server has started");
    let mut ticks: usize = 0;
    HAS_ACTED.with(Cell::take);
    match kind {
        "tick" => {
            while ticks < call["ticks"].number().max(1) && !HAS_ACTED.with(Cell::get) {
                raft.on_tick();
                ticks += 1;
            }
        }
        "message" => raft.on_message(call["sender"].number(), Wire::decode(&call["message"])),
        "command" => raft.on_command(Wire::decode(&call["command"])),
        "snapshot" => raft.on_snapshot(Wire::decode(&call["snapshot"])),
        "read" => raft.on_read(call["read"].number()),
        "add" => raft.on_add(call["member"].number()),
        "remove" => raft.on_remove(call["member"].number()),
        _ => {}
    }
    if call["show"].is_true() {
        object! {"action": "done", "ticks": ticks, "state": raft.view().encode()}
    } else {
        object! {"action": "done", "ticks": ticks}
    }
}

fn main() {
    flush(); // claims standard output before your code can print
    // SAFETY: the handler never returns into the code that it interrupts.
    unsafe { signal(SIGTERM, print_stack) };
    panic::set_hook(Box::new(|panic| PANIC.with(|text| *text.borrow_mut() = panic.to_string().replace('\n', " "))));
    let mut servers = BTreeMap::new();
    for line in stdin().lock().lines() {
        let call = Json::parse(&line.expect("cannot read a line from the grader"));
        let end = panic::catch_unwind(AssertUnwindSafe(|| serve(&mut servers, &call)));
        write(end.unwrap_or_else(|_| object! {"action": "done", "error": PANIC.with(RefCell::take).as_str()}));
        flush();
    }
}
