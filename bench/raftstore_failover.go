package main

// Three processes over loopback TCP, with default timings. The leader gets SIGKILL at a random time. The figure is the
// time until the next put through another node succeeds, averaged over a few kills per round. The killed node restarts
// from its directory before the next kill.
var raftstoreFailoverRows = []row{
	{area: "raftstore-state", work: "leader killed: next put through another node", unit: "ms", peer: etcdByGRPC,
		target: ratioAtMost(1), both: storeTurnsOf("killed", "killed", 1, 3, storeTurn)},
}
