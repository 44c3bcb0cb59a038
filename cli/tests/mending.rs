//! A node that finds its tables or its journal damaged when it starts goes on by itself, as it is or as a new node, and says so;
//! nothing is deleted, and a second time somebody has to look.

#![allow(clippy::disallowed_methods, reason = "it watches and damages real processes in real time")]

use std::path::{Path, PathBuf};

use crate::load::{Load, judge};
use crate::nodes::{Formed, Site};
use crate::synod::{Home, eventually, stdout};
use client::Config;

/// Writes over all of every file that is this long.
fn damage(folder: &Path, bytes_min: usize) {
    for entry in std::fs::read_dir(folder).expect("readable") {
        let path = entry.expect("readable").path();
        if path.is_dir() {
            damage(&path, bytes_min);
            continue;
        }
        let bytes = std::fs::metadata(&path).expect("readable").len();
        let bytes = usize::try_from(bytes).expect("it was written here");
        if bytes >= bytes_min {
            std::fs::write(&path, vec![u8::MAX; bytes]).expect("writable");
        }
    }
}

fn copy(from: &Path, to: &Path) {
    std::fs::create_dir_all(to).expect("writable");
    for entry in std::fs::read_dir(from).expect("readable") {
        let path = entry.expect("readable").path();
        let to = to.join(path.file_name().expect("an entry has a name"));
        match path.is_dir() {
            true => copy(&path, &to),
            false => drop(std::fs::copy(&path, &to).expect("writable")),
        }
    }
}

/// What was set aside in a data folder that had this name.
fn aside(data: &Path, name: &str) -> Vec<PathBuf> {
    let begins = format!("{name}.damaged-");
    let entries = std::fs::read_dir(data).expect("readable");
    let paths = entries.map(|entry| entry.expect("readable").path());
    paths.filter(|path| path.to_string_lossy().contains(&begins)).collect()
}

/// Waits until node 2 is forgotten and node 4 votes in its place.
fn four_votes_for_two(formed: &Formed<'_>) {
    eventually("the old one is forgotten and the new one votes in its place", || {
        let listed = formed.look(&["nodes"]);
        let nodes = listed["nodes"].as_array().expect("nodes");
        let votes = |node: &serde_json::Value| node["votes"].as_array().map(Vec::len);
        nodes.len() == 3
            && nodes.iter().all(|node| node["node"] != 2)
            && nodes.iter().any(|node| node["node"] == 4 && votes(node) == Some(4))
    });
}

#[test]
fn a_node_with_damaged_tables_sets_them_aside_has_everything_again_and_says_so() {
    let home = Home::new();
    let mut formed = Formed::start(&home, 3);
    let ca = std::fs::read(&formed.ca).expect("the authority");
    let all: Vec<_> = formed.sites.iter().map(|site| site.client).collect();
    let load = Load::begin(&Config::new(all.clone(), ca.clone()));
    load.goes_on(60);
    formed.kill(2);
    let data = formed.sites[1].data.clone();
    // What names the engine and its format is whole, which is short: the engine finds out by itself.
    let tables = data.join("tables");
    damage(&tables, 64);
    load.goes_on(20);
    formed.restart(2);
    load.goes_on(60);
    let (runtime, said) = load.end();
    judge(&runtime, &said, &all, &ca);

    let set_aside = aside(&data, "tables");
    assert_eq!(set_aside.len(), 1, "{set_aside:?}");
    let kept = std::fs::read_dir(&set_aside[0]).expect("a folder").count();
    assert!(kept > 0, "nothing was deleted");
    let operations = formed.sites[1].operations.to_string();
    let health = || stdout(&home.run(&["health", "--operations", &operations, "--json"]));
    eventually("health tells of it", || health().contains("tables.damaged-"));

    // The same again, and the first are still there: somebody has to look at this disk.
    formed.kill(2);
    damage(&tables, 0);
    assert_ne!(formed.try_start(2), 0);
    assert!(formed.sites[1].log().contains("is damaged"), "{}", formed.sites[1].log());
    assert_eq!(aside(&data, "tables").len(), 1);
    std::fs::remove_dir_all(&set_aside[0]).expect("an operator may");
    formed.restart(2);
    judge(&runtime, &said, &all, &ca);
    std::fs::remove_dir_all(&aside(&data, "tables")[0]).expect("an operator may");
    eventually("health is content", || !health().contains("tables.damaged-"));
}

#[test]
fn a_node_that_could_not_read_rows_stops_in_order_to_be_mended_and_no_send_fails() {
    let home = Home::new();
    let mut formed = Formed::start(&home, 3);
    let ca = std::fs::read(&formed.ca).expect("the authority");
    let all: Vec<_> = formed.sites.iter().map(|site| site.client).collect();
    formed.await_votes(4);
    let load = Load::begin(&Config::new(all.clone(), ca.clone()));
    load.goes_on(20);
    // What the engine leaves when any reader meets damage, the daily look among them (`node/src/disk.rs` claims that).
    let data = formed.sites[0].data.clone();
    std::fs::write(data.join("tables/suspect"), "").expect("writable");
    eventually("it ends by itself", || formed.sites[0].has_ended());
    assert_eq!(formed.sites[0].exit_code(), Some(1), "a service manager starts it again");
    assert!(formed.sites[0].log().contains("Start it again"), "{}", formed.sites[0].log());
    damage(&data.join("tables"), 64);
    formed.restart(1);
    load.goes_on(20);
    let (runtime, said) = load.end();
    judge(&runtime, &said, &all, &ca);
    assert_eq!(aside(&data, "tables").len(), 1);
}

#[test]
fn a_node_with_a_damaged_journal_comes_back_as_a_new_one_and_nothing_is_lost() {
    let home = Home::new();
    let mut formed = Formed::start(&home, 3);
    let ca = std::fs::read(&formed.ca).expect("the authority");
    let all: Vec<_> = formed.sites.iter().map(|site| site.client).collect();
    let load = Load::begin(&Config::new(all.clone(), ca.clone()));
    load.goes_on(60);
    formed.kill(2);
    let data = formed.sites[1].data.clone();
    damage(&data.join("journal"), 64);
    load.goes_on(20);
    formed.restart(2);
    four_votes_for_two(&formed);
    load.goes_on(60);
    let (runtime, said) = load.end();
    judge(&runtime, &said, &all, &ca);

    let kept = ["journal", "tables", "identity"].map(|name| aside(&data, name).len());
    assert_eq!(kept, [1, 1, 1], "nothing was deleted");
    let operations = formed.sites[1].operations.to_string();
    let health = || stdout(&home.run(&["health", "--operations", &operations, "--json"]));
    eventually("health tells of it", || health().contains("journal.damaged-"));

    // The same again, and the first is still there: somebody has to look at this disk.
    formed.kill(2);
    damage(&data.join("journal"), 64);
    assert_ne!(formed.try_start(2), 0);
    let log = formed.sites[1].log();
    assert!(log.contains("is damaged") && log.contains("it has done so before"), "{log}");
    assert_eq!(formed.ask(&["node", "show", "4"])["state"], "ready", "nobody took its place");
}

#[test]
fn a_node_that_lost_its_journal_is_never_again_the_node_that_it_was() {
    let home = Home::new();
    let mut formed = Formed::start(&home, 3);
    let data = formed.sites[1].data.clone();
    let lose = |folder: &str| std::fs::remove_dir_all(data.join(folder)).expect("its folder");
    formed.await_votes(4);
    formed.kill(2);
    lose("journal");
    formed.restart(2);
    four_votes_for_two(&formed);

    // Nor without its tables, which alone say who could take it back.
    formed.kill(2);
    std::fs::remove_dir_all(&aside(&data, "journal")[0]).expect("an operator may");
    lose("journal");
    lose("tables");
    for _ in 0..2 {
        assert_ne!(formed.try_start(2), 0);
        let log = formed.sites[1].log();
        assert!(log.contains("what this node promised"), "{log}");
    }
}

#[test]
fn a_disk_that_is_put_back_or_copied_never_speaks_for_the_node_that_it_was() {
    let home = Home::new();
    let mut formed = Formed::start(&home, 3);
    let ca = std::fs::read(&formed.ca).expect("the authority");
    let all: Vec<_> = formed.sites.iter().map(|site| site.client).collect();
    let load = Load::begin(&Config::new(all.clone(), ca.clone()));
    load.goes_on(60);
    formed.kill(2);
    let data = formed.sites[1].data.clone();
    let [kept, copied] = ["kept", "copied"].map(|name| data.with_file_name(name));
    copy(&data, &kept);
    copy(&data, &copied);
    formed.restart(2);
    load.goes_on(60);

    // Another machine begins with the copy, while the first one is there.
    let mut other = Site::prepare(&home, 4);
    std::fs::rename(&copied, &other.data).expect("it is free");
    other.start(&home, None);
    eventually("it ends by itself", || other.has_ended());
    assert_ne!(other.exit_code(), Some(0));
    assert!(other.log().contains("another process speaks as this node"), "{}", other.log());

    // By now the others have heard how far the first one is. Its disk is put back to before.
    formed.kill(2);
    std::fs::remove_dir_all(&data).expect("an operator may");
    std::fs::rename(&kept, &data).expect("it is free");
    assert_ne!(formed.try_start(2), 0);
    let log = formed.sites[1].log();
    assert!(log.contains("behind what this node said before"), "{log}");
    formed.restart(2);
    four_votes_for_two(&formed);
    load.goes_on(60);
    let (runtime, said) = load.end();
    judge(&runtime, &said, &all, &ca);
}

#[test]
fn a_node_whose_folder_is_removed_under_it_stops_and_vouches_for_nothing_more() {
    let home = Home::new();
    let mut formed = Formed::start(&home, 1);
    let site = &mut formed.sites[0];
    std::fs::remove_dir_all(site.data.join("journal")).expect("its folder");
    eventually("it stops by itself", || site.has_ended());
    assert_ne!(site.exit_code(), Some(0));
    assert!(site.log().contains("journal"), "it says why: {}", site.log());
}
