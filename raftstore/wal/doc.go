// Package wal is a segmented write-ahead log. The log stores numbered records and a few named values, and each write is
// durable when it returns.
//
// The package provides the operations that a consensus log needs. Records have consecutive indexes and are appended in
// batches; a batch is one atomic disk write. The log is truncated at the front after a snapshot, and at the back when a
// leader overwrites entries. Named values (a term, a vote) are stored in the same files.
//
//	log, err := wal.Open(wal.Config{Dir: dir})
//	err = log.Append([]wal.Record{{Index: 1, Term: 1, Data: []byte("one")}})
//	rec, err := log.Get(1)
//	err = log.SetStable("term", []byte{1})
//	err = log.TruncateFront(1000) // a snapshot holds all before 1000
//
// # Guarantees
//
// An acknowledged write survives a crash or power loss, provided that the disk honors syncs. An unacknowledged write is
// present either completely or not at all. Every byte read is verified. Open discards and reports a torn write
// ([Log.Report]). If a batch was once durable and is now unreadable, Open fails with a [CorruptError], because a voter
// that forgets acknowledged entries breaks consensus.
//
// The first failed write, sync or rename stops the log, and every later call returns that error: after a failed sync
// the contents of the disk are unknown, since the kernel marks the pages clean. Close the log and open it again.
// [Log.Reserve] finds a full disk without stopping the log, and [Salvage] reads what is left of a damaged log.
//
// DESIGN.md describes the file format, the limits of corruption detection and the rejected alternatives.
package wal
