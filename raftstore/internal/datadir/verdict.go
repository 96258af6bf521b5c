package datadir

// Verdict is a finding about a node that outlasts its restarts. It is a named value of the log, which older versions
// ignore. The value is the node's ID, so the new ID that Recover assigns ends it.
type Verdict string

// The verdicts.
const (
	RolledBack Verdict = "RolledBack" // the directory lacks entries that the node had stored
	NameTaken  Verdict = "NameTaken"  // the node has run beside an earlier one with its name
	Removed    Verdict = "Removed"    // the node has retired, or has learned that it was forgotten
)

// HasVerdict reports whether v is recorded. It does not wait for the disk.
func (d *Dir) HasVerdict(v Verdict) bool {
	id, ok := d.Log.Stable(string(v))
	return ok && NodeID(id) == d.Identity.Get().ID
}

// RecordVerdict stores v durably.
func (d *Dir) RecordVerdict(v Verdict) error {
	if d.HasVerdict(v) {
		return nil
	}
	return d.Log.SetStable(string(v), []byte(d.Identity.Get().ID))
}
