//! Keeps a rule over several streams: a course has two seats, and a student takes at most one of them.
//! `docs/model/dynamic-consistency-boundaries.md` explains tags, queries and conditions.

mod shared;

use anabranch_client::{Client, Event, EventQuery, event};

const SEATS: usize = 2;

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let client = shared::client()?;
    for student in ["ada", "ada", "bob", "eve"] {
        println!("a seat for {student}: {}", enrol(&client, "course:logic", student).await?);
    }
    Ok(())
}

/// Takes a seat. Returns false if the course is full, or if the student has one.
///
/// If several regions write, first give the category `student` a home.
async fn enrol(client: &Client, course: &str, student: &str) -> anyhow::Result<bool> {
    let stream = format!("student-{student}");
    let query = EventQuery::new(&["Enrolled"], &[course]).in_category("student");
    let decide = |taken: &[Event]| {
        let may_enrol = taken.len() < SEATS && taken.iter().all(|seat| seat.stream != stream);
        if may_enrol { vec![event("Enrolled").tag(course)] } else { vec![] }
    };
    let appended = client.update(&stream, decide).query(query).await?;
    Ok(appended.is_some())
}
