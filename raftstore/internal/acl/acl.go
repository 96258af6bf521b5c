// Package acl decides which names may read and write which keys. A decision depends only on the rules and the request,
// so it is the same on every node.
package acl

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts/raftstore/internal/codec"
	"github.com/clusterparts/clusterparts/raftstore/internal/mvcc"
)

// Rule grants a name access to key prefixes; "" matches all keys. Write access includes read access.
type Rule struct {
	Name        string
	Read, Write []string
	ClientOnly  bool
}

// Rules holds the permissions of all names. A name without a rule has no access. The zero value permits everything.
type Rules struct {
	byName     map[string]access
	clientOnly map[string]bool
}

// access holds one name's permissions as sorted, disjoint spans.
type access struct{ read, write []mvcc.Span }

// New compiles rules; several for one name add up.
func New(rules []Rule) Rules {
	if rules == nil {
		return Rules{}
	}

	by, clientOnly := map[string]access{}, map[string]bool{}
	for _, r := range rules {
		clientOnly[r.Name] = clientOnly[r.Name] || r.ClientOnly
		a := by[r.Name]
		for _, p := range r.Write {
			a.write = append(a.write, mvcc.PrefixSpan(p))
			a.read = append(a.read, mvcc.PrefixSpan(p))
		}

		for _, p := range r.Read {
			a.read = append(a.read, mvcc.PrefixSpan(p))
		}

		by[r.Name] = a
	}

	for name, a := range by {
		by[name] = access{mergeSpans(a.read), mergeSpans(a.write)}
	}

	return Rules{by, clientOnly}
}

// CheckNode returns why a certificate with these names may not be that of the node called name, or "" if it may. The
// node's own name needs a rule. The other names need none, since they are often those of hosts.
func (r Rules) CheckNode(name string, names []string) string {
	if slices.ContainsFunc(names, func(name string) bool { return r.clientOnly[name] }) {
		return name + " may only be a client"
	}
	if !r.Knows([]string{name}) {
		return name + " has no entry in Permissions; to admit it as a learner, list it on all nodes, " +
			"for which an entry without rights is enough"
	}
	return ""
}

// CanWriteAny reports whether one of the names may write some key.
func (r Rules) CanWriteAny(names []string) bool {
	return r.byName == nil || slices.ContainsFunc(names, func(name string) bool {
		return len(r.byName[name].write) > 0
	})
}

// Knows reports whether there is a rule for one of the names, or no rules at all.
func (r Rules) Knows(names []string) bool {
	return r.byName == nil || slices.ContainsFunc(names, func(name string) bool { _, ok := r.byName[name]; return ok })
}

// mergeSpans joins overlapping and adjacent spans, so that a span covered by their union is covered by one of them.
func mergeSpans(spans []mvcc.Span) []mvcc.Span {
	slices.SortFunc(spans, func(a, b mvcc.Span) int { return strings.Compare(a.Lo, b.Lo) })
	var out []mvcc.Span
	for _, s := range spans {
		last := len(out) - 1
		switch {
		case last < 0 || !out[last].Inf && s.Lo > out[last].Hi:
			out = append(out, s)
		case out[last].Inf:
		case s.Inf:
			out[last].Inf, out[last].Hi = true, ""
		default:
			out[last].Hi = max(out[last].Hi, s.Hi)
		}
	}

	return out
}

// spanCoveredBy reports whether s lies within one of all. An empty span always does.
func spanCoveredBy(s mvcc.Span, all []mvcc.Span) bool {
	if !s.Inf && s.Hi <= s.Lo {
		return true
	}
	for _, a := range all {
		if s.Lo >= a.Lo && (a.Inf || !s.Inf && s.Hi <= a.Hi) {
			return true
		}
	}
	return false
}

// CanWriteAll reports whether name may write every key. Only such a node may vote, because nothing restricts a leader.
func (r Rules) CanWriteAll(name string) bool {
	return r.byName == nil || spanCoveredBy(mvcc.PrefixSpan(""), r.byName[name].write)
}

// CheckTxn returns why the combined permissions of names do not allow t, or "" if they do. It checks both branches and,
// if reads is set, also reads and conditions.
func (r Rules) CheckTxn(names []string, t *mvcc.Txn, reads bool) string {
	if r.byName == nil {
		return ""
	}

	var a access
	for _, n := range names {
		a.read = append(a.read, r.byName[n].read...)
		a.write = append(a.write, r.byName[n].write...)
	}

	a = access{mergeSpans(a.read), mergeSpans(a.write)}
	if why := a.findDenial(t, reads); why != "" {
		return fmt.Sprintf("%q may not %s", names, why)
	}

	return ""
}

func (a access) findDenial(t *mvcc.Txn, reads bool) string {
	may := func(what string, s mvcc.Span, all []mvcc.Span) string {
		if spanCoveredBy(s, all) {
			return ""
		}
		return what + " " + formatSpan(s)
	}

	for i := range t.Conds {
		if why := may("read", t.Conds[i].Span, a.read); reads && why != "" {
			return why
		}
	}

	for _, ops := range [][]mvcc.Op{t.Then, t.Else} {
		for i := range ops {
			o, why := &ops[i], ""
			switch o.Kind {
			case mvcc.PutKey, mvcc.AddKey:
				why = may("write", mvcc.KeySpan(o.Key), a.write)
			case mvcc.DeleteKey:
				why = may("delete", o.Span, a.write)
			case mvcc.Nested:
				why = a.findDenial(o.Txn, reads)
			case mvcc.GetKey:
				if reads {
					why = may("read", o.Span, a.read)
				}
			default:
				why = "run an unknown operation"
			}

			if why != "" {
				return why
			}
		}
	}

	return ""
}

func formatSpan(s mvcc.Span) string {
	if k, ok := s.SingleKey(); ok {
		return fmt.Sprintf("%.100q", k)
	}
	if s.Inf {
		return fmt.Sprintf("all keys from %.100q on", s.Lo)
	}
	return fmt.Sprintf("%.100q to %.100q", s.Lo, s.Hi)
}

// CheckGroup returns the reason for each operation of an encoded group that the node may not propose, by index. An
// error means that the group is invalid in an entry of the given version.
func (r Rules) CheckGroup(name string, group []byte, version uint16) (denied map[int]string, err error) {
	var ask func(int, mvcc.Request)
	if !r.CanWriteAll(name) {
		ask = func(i int, o mvcc.Request) {
			if why := r.CheckRequest(name, o); why != "" {
				if denied == nil {
					denied = map[int]string{}
				}
				denied[i] = why
			}
		}
	}

	err = mvcc.CheckGroup(group, version, ask)
	return denied, err
}

// maxDenialsPerReply bounds a reply. Further denials are reported when the sender retries.
const maxDenialsPerReply = 256

// AppendDenials encodes the result of CheckGroup.
func AppendDenials(b []byte, denied map[int]string) []byte {
	at := slices.Sorted(maps.Keys(denied))
	at = at[:min(len(at), maxDenialsPerReply)]
	b = codec.AppendUint(b, uint64(len(at)))
	for _, i := range at {
		b = codec.AppendString(codec.AppendUint(b, uint64(i)), denied[i])
	}
	return b
}

// DecodeDenials decodes denials as errors that wrap kind. It returns nil for malformed input.
func DecodeDenials(b []byte, kind error) map[int]error {
	d := &codec.Decoder{B: b}
	out := map[int]error{}
	for range d.Count() {
		i, why := d.Uint(), d.Text()
		if i < 1<<31 {
			out[int(i)] = fmt.Errorf("%w: %s", kind, why)
		}
	}

	if d.End() != nil {
		return nil
	}

	return out
}

// CheckRequest returns why a node may not propose an operation, for itself or for a client, or "" if it may. Reads are
// not checked, since every node has a full copy. A node may grant and revoke only its own leases.
func (r Rules) CheckRequest(name string, o mvcc.Request) string {
	if r.CanWriteAll(name) {
		return ""
	}

	switch o.Type {
	case mvcc.Transaction:
		return r.CheckTxn([]string{name}, o.Txn, false)
	case mvcc.Grant:
		if o.Owner == name {
			return ""
		}
		return fmt.Sprintf("%q may not grant a lease of %.100q", name, o.Owner)
	case mvcc.Revoke:
		if o.Owner == name {
			return ""
		}
		return fmt.Sprintf("%q may not revoke another node's lease", name)
	}

	return fmt.Sprintf("%q may not do operation %d", name, o.Type)
}
