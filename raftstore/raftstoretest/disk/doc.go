// Package disk is an in-memory wal.FS that fails and loses power on demand. With such a disk, a test of a log, a
// snapshot store or a whole raftstore node needs neither real files nor real time.
//
//	d := disk.New()
//	log, err := wal.Open(wal.Config{Dir: "data", FS: d})
//	…
//	d = d.Crash(rng) // power loss: unsynced writes survive, vanish or tear
//	log, err = wal.Open(wal.Config{Dir: "data", FS: d})
//
// The package models the failures of real disks. An unsynced write may survive in part, in sectors of 512 bytes and in
// any order. An unsynced directory change may be lost while an earlier one survives. After a failed sync, data may stay
// readable without ever becoming durable. The model makes one favorable assumption: a write never changes bytes outside
// its range.
//
// The package is separate from raftstoretest, which imports raftstore, so that raftstore's own tests can use it.
package disk
