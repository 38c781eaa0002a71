//! Chat rooms with thousands of players: what one of them says, everybody in the room hears once.

use futures_util::future::try_join_all;
use serde::{Deserialize, Serialize};
use standin::actor::{Actor, Context, Handler, Kind, KindOf, Message};
use standin::job::{Job, JobError, Topic};
use standin::{CallError, Placement, Session};
use std::time::Duration;

const PLAYERS: usize = 2000;
const ROOMS: usize = 100;
const LINES: usize = 3; // that each player says

#[derive(Serialize, Deserialize)]
struct Player {
    room: Topic<Line>,
    said: usize,
    heard: usize,
}

impl Actor for Player {
    const KIND: &'static str = "player";
}

#[derive(Serialize, Deserialize)]
struct Line(String);

impl Message for Line {
    const NAME: &'static str = "line";
    type Reply = ();
}

impl Handler<Line> for Player {
    async fn handle(&mut self, _: Line, _: &mut Context<Self>) {
        self.heard += 1;
    }
}

/// Say the line of this number.
#[derive(Serialize, Deserialize)]
struct Say(usize);

impl Message for Say {
    const NAME: &'static str = "say";
    type Reply = ();
}

impl Handler<Say> for Player {
    async fn handle(&mut self, Say(number): Say, ctx: &mut Context<Self>) {
        if number == self.said {
            let line = Line(format!("{} says {number}", ctx.me().key()));
            self.room.publish(ctx, &line).expect("a player sends few messages at a time");
            self.said += 1;
        }
    }
}

#[derive(Clone, Serialize, Deserialize)]
struct Heard;

impl Message for Heard {
    const NAME: &'static str = "heard";
    type Reply = usize;
}

impl Handler<Heard> for Player {
    async fn handle(&mut self, _: Heard, _: &mut Context<Self>) -> usize {
        self.heard
    }
}

fn player() -> KindOf<Player> {
    Kind::of::<Player>().handles::<Line>().handles::<Say>().handles::<Heard>()
}

/// Opens a room and lets its players in.
async fn open(job: &Job, session: &Session, room: usize, players: usize) -> Result<(), CallError> {
    let topic = Topic::open(job.peer(), room.to_string()).await?;
    for number in (room..players).step_by(ROOMS) {
        let new = Player { room: topic.clone(), said: 0, heard: 0 };
        let player = job.peer().create_if_absent(number.to_string(), new, Placement::Spread).await?;
        topic.add(session, &player).await?;
    }
    Ok(())
}

async fn chat(job: Job, players: usize) -> Result<usize, JobError> {
    let (peer, session) = (job.peer(), job.retry(|| job.peer().session()).await?);
    job.retry(|| try_join_all((0..ROOMS).map(|room| open(&job, &session, room, players)))).await?;
    let all = peer.actors_of::<Player>().await;
    for line in 0..LINES {
        job.retry(|| try_join_all(all.iter().map(|player| session.send(player, Say(line))))).await?;
    }
    loop {
        let heard = peer.ask_all(all.clone(), Heard).fold(0, |sum, heard| sum + heard).await;
        if heard.missing == 0 && heard.value >= players * LINES * players / ROOMS {
            return job.finish(heard.value).await;
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

#[tokio::main]
async fn main() -> Result<(), JobError> {
    tracing_subscriber::fmt().with_writer(std::io::stderr).log_internal_errors(false).init();
    let job = Job::start(|peer| peer.kind(player())).await?;
    println!("{} lines were received", chat(job, PLAYERS).await?);
    Ok(())
}

#[cfg(test)]
mod tests;
