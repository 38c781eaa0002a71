//! A directed graph, from an edge list (plain or zstd), or generated.

use std::borrow::Cow;
use std::collections::HashMap;
use std::fs::File;
use std::io::{self, BufRead, BufReader};
use std::path::{Path, PathBuf};

use encoding_rs::Encoding;
use ruzstd::decoding::StreamingDecoder;
use unicode_normalization::UnicodeNormalization;

use crate::edge_list::{EdgeList, is_number};
use crate::rmat::Rmat;

/// It is built in, so that the program does not depend on the location of its checkout.
const DEBIAN_EDGES: &[u8] = include_bytes!("../data/debian-bookworm-depends.tsv.zst");

/// Most nodes. Below 50 million no rank can overflow: `85 * N * ONE` still fits 64 bits.
const MAX_NODES: usize = 1 << 24;
/// Most edges, duplicates included.
const MAX_EDGES: usize = 1 << 27;
/// The first bytes of every zstd frame.
const ZSTD_MAGIC: [u8; 4] = [0x28, 0xb5, 0x2f, 0xfd];

/// Why an edge list was refused.
#[derive(Debug)]
pub enum GraphError {
    /// The file could not be read to its end, or is not what its first bytes say.
    Io(PathBuf, io::Error),
    /// A line that is no edge.
    Line { number: u64, problem: String },
    /// More nodes or edges than this program can rank exactly.
    TooLarge(&'static str),
    /// Not one edge or name in the whole file.
    Empty,
}

impl std::error::Error for GraphError {}

impl GraphError {
    /// What is wrong with a line whose number the caller knows.
    pub fn problem(problem: &str) -> Self {
        GraphError::Line { number: 0, problem: problem.to_owned() }
    }

    /// The same in that line.
    pub fn in_line(self, number: u64) -> Self {
        match self {
            GraphError::Line { problem, .. } => GraphError::Line { number, problem },
            other => other,
        }
    }
}

impl std::fmt::Display for GraphError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            GraphError::Io(path, error) => write!(f, "cannot read {}: {error}", path.display()),
            GraphError::Line { number, problem } => write!(f, "line {number} of the edge list {problem}"),
            GraphError::TooLarge(what) => write!(f, "the edge list has too many {what}"),
            GraphError::Empty => f.write_str("the edge list has no edges"),
        }
    }
}

/// Nodes in byte order of their names; edges without duplicates and self-loops.
#[derive(Debug, PartialEq, Eq)]
pub struct Graph {
    names: Vec<String>,
    /// (from, to), sorted.
    edges: Vec<(u32, u32)>,
    remarks: Vec<String>,
}

impl Graph {
    /// Reads an edge list from a file in that encoding. Whether it is compressed is told by its first bytes.
    pub fn open(path: &Path, encoding: Option<&'static Encoding>) -> Result<Self, GraphError> {
        let io_error = |error| GraphError::Io(path.to_owned(), error);
        Self::read(BufReader::new(File::open(path).map_err(io_error)?), path, encoding)
    }

    /// The dependencies of Debian's packages.
    pub fn debian() -> Result<Self, GraphError> {
        Self::read(DEBIAN_EDGES, Path::new("the built-in graph"), None)
    }

    /// `path` is used only in errors.
    fn read(
        mut file: impl BufRead,
        path: &Path,
        encoding: Option<&'static Encoding>,
    ) -> Result<Self, GraphError> {
        let io_error = |error| GraphError::Io(path.to_owned(), error);
        let compressed = file.fill_buf().map_err(io_error)?.starts_with(&ZSTD_MAGIC);
        let mut list = EdgeList::new(encoding);
        if compressed {
            while !file.fill_buf().map_err(io_error)?.is_empty() {
                let mut frame =
                    StreamingDecoder::new(&mut file).map_err(|e| io_error(io::Error::other(e)))?;
                push_all(BufReader::new(&mut frame), &mut list, io_error)?;
                // The decoder computes the checksum and leaves the comparison to its caller.
                let stated = frame.decoder.get_checksum_from_data();
                if stated.is_some() && stated != frame.decoder.get_calculated_checksum() {
                    return Err(io_error(io::Error::other("its checksum does not match: it is damaged")));
                }
            }
        } else {
            push_all(file, &mut list, io_error)?;
        }
        list.finish()
    }

    /// A generated graph: its nodes are numbers.
    pub fn generate(rmat: Rmat) -> Self {
        let mut edges: Vec<_> = rmat.edges().filter(|(from, to)| from != to).collect();
        edges.sort_unstable();
        edges.dedup();
        Self { names: Self::names_of(rmat), edges, remarks: vec![] }
    }

    /// The names of the nodes of a generated graph, in byte order.
    pub fn names_of(rmat: Rmat) -> Vec<String> {
        let width = rmat.nodes().saturating_sub(1).to_string().len();
        (0..rmat.nodes()).map(|node| format!("{node:0width$}")).collect()
    }

    /// How many nodes there are.
    pub fn len(&self) -> usize {
        self.names.len()
    }

    /// The nodes' names, in byte order.
    pub fn names(&self) -> &[String] {
        &self.names
    }

    /// The edges as (from, to), sorted.
    pub fn edges(&self) -> &[(u32, u32)] {
        &self.edges
    }

    /// What a reader of the edge list may not expect.
    pub fn remarks(&self) -> &[String] {
        &self.remarks
    }

    /// How many edges leave each node.
    pub fn outdegrees(&self) -> Vec<u32> {
        let mut degrees = vec![0; self.names.len()];
        for &(from, _) in &self.edges {
            degrees[from as usize] += 1;
        }
        degrees
    }
}

fn push_all(
    mut input: impl BufRead,
    list: &mut EdgeList,
    io_error: impl Fn(io::Error) -> GraphError,
) -> Result<(), GraphError> {
    loop {
        let piece = input.fill_buf().map_err(&io_error)?;
        if piece.is_empty() {
            return Ok(());
        }
        list.push(piece)?;
        let length = piece.len();
        input.consume(length);
    }
}

/// What was read so far: names are numbered in order of appearance.
#[derive(Default)]
pub struct Nodes {
    numbers: HashMap<String, u32>,
    edges: Vec<(u32, u32)>,
    has_words: bool,
}

impl Nodes {
    pub fn is_empty(&self) -> bool {
        self.numbers.is_empty()
    }

    pub fn contains(&self, name: &str) -> bool {
        self.numbers.contains_key(name)
    }

    /// Whether all their names are numbers.
    pub fn are_numbers(&self) -> bool {
        !self.has_words
    }

    /// Lets all edges go the other way.
    pub fn reverse(&mut self) {
        self.edges.iter_mut().for_each(|edge| *edge = (edge.1, edge.0));
    }

    /// Adds an edge, and its nodes if they are new.
    pub fn add(&mut self, from: &str, to: &str) -> Result<(), GraphError> {
        let (from, to) = (self.number(from)?, self.number(to)?);
        if self.edges.len() == MAX_EDGES {
            return Err(GraphError::TooLarge("edges"));
        }
        if from != to {
            self.edges.push((from, to));
        }
        Ok(())
    }

    fn number(&mut self, name: &str) -> Result<u32, GraphError> {
        // A letter with an accent may be one character or two, and looks the same.
        let name: Cow<str> = if name.is_ascii() { name.into() } else { name.nfc().collect() };
        if let Some(&number) = self.numbers.get(&*name) {
            return Ok(number);
        }
        let number = self.numbers.len();
        if number == MAX_NODES {
            return Err(GraphError::TooLarge("nodes"));
        }
        self.has_words |= !is_number(&name);
        self.numbers.insert(name.into_owned(), number as u32);
        Ok(number as u32)
    }

    /// Renumbers the nodes in byte order of their names.
    pub fn finish(self, remarks: Vec<String>) -> Result<Graph, GraphError> {
        let mut names: Vec<(String, u32)> = self.numbers.into_iter().collect();
        if names.is_empty() {
            return Err(GraphError::Empty);
        }
        names.sort_unstable();
        let mut place = vec![0; names.len()];
        for (new, (_, old)) in names.iter().enumerate() {
            place[*old as usize] = new as u32;
        }
        let renumber = |(from, to): (u32, u32)| (place[from as usize], place[to as usize]);
        let mut edges: Vec<_> = self.edges.into_iter().map(renumber).collect();
        edges.sort_unstable();
        edges.dedup();
        Ok(Graph { names: names.into_iter().map(|(name, _)| name).collect(), edges, remarks })
    }
}

/// A graph from text, for tests.
#[cfg(test)]
pub fn parse(text: impl AsRef<[u8]>) -> Result<Graph, GraphError> {
    let mut list = EdgeList::new(None);
    list.push(text.as_ref())?;
    list.finish()
}

#[cfg(test)]
#[path = "graph_tests.rs"]
mod tests;
