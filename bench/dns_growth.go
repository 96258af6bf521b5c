package main

// How the CPU time of loading a zone grows with ten times the records. Linear growth is 10 ×.
var dnsGrowthRows = []row{{
	area:   "dns",
	work:   "CPU of loading a zone file with 20,000 records of one name",
	unit:   "ms",
	peer:   "ours with 2,000",
	target: ratioAtMost(15),
	ours:   measureNetGrowth("one-name", 20_000),
	theirs: measureNetGrowth("one-name", 2_000),
}}
