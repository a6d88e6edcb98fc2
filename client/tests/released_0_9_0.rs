//! A backward compatibility test: a program that uses the API that release 0.9.0 added to the SDK.
//! It is not run: it only has to compile.

#![allow(dead_code)]

fn latency(pick: &mut quorate::balance::Pick) {
    pick.responded();
}
