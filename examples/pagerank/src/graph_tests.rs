use super::*;
use crate::edge_list::MAX_LINE_BYTES;
use std::io::Write;

fn open(bytes: &[u8]) -> Result<Graph, GraphError> {
    let mut file = tempfile::NamedTempFile::new().unwrap();
    file.write_all(bytes).unwrap();
    Graph::open(file.path(), None)
}

fn compressed() -> Vec<u8> {
    DEBIAN_EDGES.to_vec()
}

fn problem(text: impl AsRef<[u8]>) -> String {
    parse(text).unwrap_err().to_string()
}

#[test]
fn nodes_are_the_distinct_tokens_in_byte_order() {
    let graph = parse("# c\nb\ta\nB\tb\n\na\tZ\n").unwrap();
    assert_eq!(graph.names(), ["B", "Z", "a", "b"]);
    assert_eq!(graph.edges(), [(0, 3), (2, 1), (3, 2)]);
    assert_eq!(graph.outdegrees(), [1, 0, 1, 1]);
}

#[test]
fn duplicates_and_self_loops_are_dropped_and_their_nodes_stay() {
    let graph = parse("a\tb\na\tb\nc\tc\na b\r\n").unwrap();
    assert_eq!(graph.names(), ["a", "b", "c"]);
    assert_eq!(graph.edges(), [(0, 1)]);
}

#[test]
fn a_line_that_is_no_edge_is_named() {
    for (text, expected) in [
        ("a\tb\nc\n", "line 2 of the edge list has one column"),
        ("a\tb\nd e\tf\ng h\n", "line 3 of the edge list has one column"),
        ("a\tb\n\n# c\r\na\tb\tc\n", "line 4 of the edge list has more than the two nodes"),
        ("New York Paris\nParis London\n", "line 1 of the edge list has more than the two nodes"),
        ("a;b\n;c\n", "line 2 of the edge list has an empty name"),
        ("a\tb\na\tb\u{1b}[2J\n", "line 2 of the edge list has a control character in a name"),
        ("a\tb\n\"c\td\n", "line 3 of the edge list has a control character"),
        ("Roads of 2024\n1,2\n", "line 1 of the edge list has one column"),
        ("My graph\na\tb\n", "line 1 of the edge list has one column"),
        ("# nothing\n", "the edge list has no edges"),
        ("Source,Target\n", "the edge list has no edges"),
    ] {
        let problem = problem(text);
        assert!(problem.starts_with(expected), "{text:?}: {problem}");
    }
    assert!(problem("x".repeat(1 << 20)).starts_with("line 1 of the edge list is longer than 4096 bytes"));
    let legacy = problem(b"a\tb\nZ\xfcrich\tBern\n");
    assert!(
        legacy.starts_with("line 2 of the edge list is not UTF-8") && legacy.contains("--encoding"),
        "{legacy}"
    );
}

/// The names and edges of a text, whichever way it was saved.
fn all(text: impl AsRef<[u8]>) -> (Vec<String>, Vec<(u32, u32)>) {
    let shown = String::from_utf8_lossy(text.as_ref()).into_owned();
    let graph = parse(text).unwrap_or_else(|error| panic!("{shown:?}: {error}"));
    (graph.names().to_vec(), graph.edges().to_vec())
}

#[test]
fn a_graph_is_the_same_however_people_save_it() {
    let plain = "Bern\tZürich\nZürich\tGenf\nGenf\tBern\n";
    let utf16 =
        |bytes: fn(u16) -> [u8; 2], text: &str| text.encode_utf16().flat_map(bytes).collect::<Vec<u8>>();
    let expected = all(plain);
    for other in [
        format!("\u{feff}{plain}").into_bytes(),
        utf16(u16::to_le_bytes, &format!("\u{feff}{plain}")),
        utf16(u16::to_be_bytes, &format!("\u{feff}{plain}")),
        utf16(u16::to_le_bytes, plain),
        plain.replace('\n', "\r\n").into_bytes(),
        plain.replace('\n', "\r").into_bytes(),
        plain.replace('\t', ",").into_bytes(),
        plain.replace('\t', " ; ").into_bytes(),
        plain.replace('\t', "   ").into_bytes(),
        plain
            .lines()
            .map(|line| format!("\"{}\"\r\n", line.replace('\t', "\",\"")))
            .collect::<String>()
            .into_bytes(),
        plain.replace('\n', "\t0,5\n").into_bytes(),
        plain.replace('\t', ",").replace('\n', ",1.5,\n,,,\n").into_bytes(),
        format!("Source\tTarget\n{plain}").into_bytes(),
        plain.replace("ü", "u\u{308}").replacen("u\u{308}", "ü", 1).into_bytes(),
        "Target,Source\nZürich,Bern\nGenf,Zürich\nBern,Genf\n".into(),
        "Weight,Target,Source\n0.5,Zürich,Bern\n1,Genf,Zürich\n2,Bern,Genf\n".into(),
        "Source,Target,Type,Id\nBern,Zürich,Directed,0\nZürich,Genf,Directed,1\nGenf,Bern,Directed,2\n"
            .into(),
        plain.replacen('\n', "\tNaN\n", 1).into_bytes(),
        format!("sep=;\nfrom_id;to_id;weight\n{}", plain.replace('\t', ";").replace('\n', ";3\n"))
            .into_bytes(),
        plain.trim_end().into(),
    ] {
        assert_eq!(all(&other), expected, "{:?}", String::from_utf8_lossy(&other));
    }
}

#[test]
fn a_code_page_that_was_named_is_read() {
    let mut file = tempfile::NamedTempFile::new().unwrap();
    file.write_all(b"Z\xfcrich;Bern\n").unwrap();
    let graph = Graph::open(file.path(), Encoding::for_label(b"windows-1252")).unwrap();
    assert_eq!(graph.names(), ["Bern", "Zürich"]);
}

#[test]
fn the_first_line_is_an_edge_unless_it_names_the_columns() {
    assert_eq!(all("a b,c\nc,d e\n").0, ["a b", "c", "d e"]);
    assert_eq!(all("node a,node b\n1,2\n").0, ["1", "2"], "words above numbers");
    assert_eq!(all("from,to\nto,from\n").0, ["from", "to"], "they are nodes");
    assert_eq!(all("1,2\na,b\n").0, ["1", "2", "a", "b"]);
    assert_eq!(all("a,b\n").0, ["a", "b"]);
    let graph = parse("from;to;kilometres\na;b;3\n").unwrap();
    assert_eq!((graph.names().len(), graph.remarks().len()), (2, 1), "{:?}", graph.remarks());
}

/// Whatever the pieces are in which a file arrives.
#[test]
fn lines_may_be_cut_anywhere() {
    let text: String = (0..20_000).map(|n| format!("Zürich {n}\tß{}\r\n", n / 2)).collect();
    let whole = all(&text);
    for length in [1, 7, 4096] {
        let mut list = EdgeList::new(None);
        text.as_bytes().chunks(length).for_each(|piece| list.push(piece).unwrap());
        let graph = list.finish().unwrap();
        assert!((graph.names(), graph.edges()) == (&whole.0[..], &whole.1[..]), "in pieces of {length}");
    }
}

#[test]
fn the_longest_line_is_still_read() {
    let name = "n".repeat(MAX_LINE_BYTES - 3);
    assert_eq!(parse(format!("{name}\tb\n")).unwrap().names(), ["b", name.as_str()]);
}

#[test]
fn the_debian_graph_has_the_counts_it_states() {
    let graph = open(&compressed()).unwrap();
    assert_eq!((graph.len(), graph.edges().len()), (58_017, 245_087));
}

#[test]
fn two_zstd_frames_in_a_row_are_one_file() {
    let twice = compressed().repeat(2);
    assert_eq!(open(&twice).unwrap(), open(&compressed()).unwrap());
}

#[test]
fn a_damaged_zstd_file_is_an_error_and_never_a_smaller_graph() {
    let whole = compressed();
    for length in [4, 5, 100, whole.len() / 2, whole.len() - 1] {
        assert!(matches!(open(&whole[..length]), Err(GraphError::Io(..))), "cut at {length}");
    }
    for position in (16..whole.len()).step_by(whole.len() / 20) {
        let mut flipped = whole.clone();
        flipped[position] ^= 1;
        assert!(open(&flipped).is_err(), "a bit flipped at {position}");
    }
    let mut tail = whole.clone();
    tail.extend_from_slice(b"noise");
    assert!(matches!(open(&tail), Err(GraphError::Io(..))));
}

#[test]
fn a_missing_file_is_named() {
    let error = Graph::open(Path::new("/no/such/file"), None).unwrap_err().to_string();
    assert!(error.starts_with("cannot read /no/such/file"), "{error}");
}
