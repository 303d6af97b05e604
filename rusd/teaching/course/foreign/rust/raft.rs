//! My Raft.  README.md describes the course, course.rs has the interface, and each stage has a page.

#![allow(unused_variables)] // until the last stage

use crate::*;
use std::collections::BTreeMap; // unlike a HashMap, it iterates in the same order in every run

/// One server.  After a crash, the host creates a new one on the same disk.
pub struct Raft {
    me: usize,         // this server's number, starting at 1
    peers: Vec<usize>, // the other servers' numbers
    host: Host,        // send, save, load, apply, restore, answer, random

    // The state from figure 2.
    state: Persistent, // current_term, voted_for, log; the first index is 1
    role: Role,
    commit_index: usize,
    last_applied: usize,
    next_index: BTreeMap<usize, usize>,  // keyed by peer
    match_index: BTreeMap<usize, usize>, // keyed by peer
}

impl Raft {
    /// Called each time the server starts.
    pub fn new(me: usize, peers: Vec<usize>, host: Host) -> Raft {
        Raft {
            me,
            peers,
            host,
            state: Persistent::default(),
            role: Role::Follower,
            commit_index: 0,
            last_applied: 0,
            next_index: BTreeMap::new(),
            match_index: BTreeMap::new(),
        }
    }

    /// Called on every tick of this server's clock.
    pub fn on_tick(&mut self) {
        // Stage 1: start an election or send heartbeats when the timer expires.
    }

    /// Called when a message arrives from the server `sender`.
    pub fn on_message(&mut self, sender: usize, message: Message) {
        // Stage 1: first the rules for terms, which apply to all messages.  See message.term().
        match message {
            Message::RequestVote(request) => {}        // stage 1
            Message::RequestVoteReply(reply) => {}     // stage 1
            Message::AppendEntries(request) => {}      // stages 1 and 2
            Message::AppendEntriesReply(reply) => {}   // stage 2
            Message::InstallSnapshot(request) => {}    // stage 6
            Message::InstallSnapshotReply(reply) => {} // stage 6
            Message::Own(_) => {}
        }
    }

    /// Called when a client submits `command`.
    pub fn on_command(&mut self, command: String) {
        // Stage 2
    }

    /// Called when the state machine takes a snapshot of the entries up to `snapshot.last_included_index`.
    pub fn on_snapshot(&mut self, snapshot: Snapshot) {
        // Stage 6
    }

    /// Called when a client requests a read.  Call `self.host.answer(read)` as soon as that is safe.
    pub fn on_read(&mut self, read: usize) {
        // Stage 7
    }

    /// Called when an operator wants to add a server to the cluster.
    pub fn on_add(&mut self, server: usize) {
        // Stage 8
    }

    /// Called when an operator wants to remove a server from the cluster.
    pub fn on_remove(&mut self, server: usize) {
        // Stage 8
    }

    /// Returns the state that the diagrams show.
    pub fn view(&self) -> View<'_> {
        let Raft { state, next_index, match_index, .. } = self;
        View { role: self.role, state, commit_index: self.commit_index, next_index, match_index }
    }
}
