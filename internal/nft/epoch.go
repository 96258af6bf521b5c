package nft

// A packet looks up several sets one after the other, and a transaction may commit in between. The mix of old and new
// results can give a verdict that neither state gives. An epoch map detects this, like a sequence lock: its elements
// change with every transaction. A packet records the current epoch before its first lookup, and checks it after the
// last. If the epoch has changed, the packet is evaluated again. The epoch is stored in the packet's priority, because
// registers do not outlive a rule and the mark belongs to other programs.

// currentEpochKey maps to the current epoch. The current epoch is also a key itself, and maps to 0.
const currentEpochKey = 1<<32 - 1

// EpochMap returns an epoch map for a Plan. Applying a Delta whose EpochMap is set advances the epoch; Diff sets it.
func EpochMap(name string) Set {
	return Set{
		Name:       name,
		Key:        []Type{TypePriority},
		Data:       []Type{TypePriority},
		IsEpochMap: true,
		Presized:   true,
		Size:       12,
		Elements:   epochElements(0),
	}
}

// epochElements returns the elements of the map in epoch n.
func epochElements(n uint32) []Element {
	n = n%(currentEpochKey-1) + 1
	es := []Element{{Key: U32(n), Data: U32(0)}, {Key: U32(currentEpochKey), Data: U32(n)}}
	SortElements(es)
	return es
}

// RecordEpoch stores the current epoch in the packet's priority. It uses R15, r and the register before r. One load
// writes the last two, so that nft still lists r as a priority: see Move.
func RecordEpoch(turns string, r Reg) []Expr {
	return []Expr{
		LoadMeta(Priority, r),
		LoadData(r-1, U32(0)+U32(currentEpochKey)),
		MapGet(turns, r, R15),
		SetMeta(Priority, R15),
	}
}

// MatchSameEpoch matches if the table has not changed since RecordEpoch, and then leaves 0 in r. It has no opposite:
// see InSet.
func MatchSameEpoch(turns string, r Reg) []Expr {
	return []Expr{LoadMeta(Priority, r), MapGet(turns, r, r)}
}
