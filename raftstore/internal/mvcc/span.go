package mvcc

// Span is the key range [Lo, Hi). If Inf is set, it has no upper bound.
type Span struct {
	Lo, Hi string
	Inf    bool
}

// PrefixSpan returns the span of the keys that begin with p.
func PrefixSpan(p string) Span {
	for i := len(p) - 1; i >= 0; i-- {
		if p[i] < 0xff {
			return Span{Lo: p, Hi: p[:i] + string([]byte{p[i] + 1})}
		}
	}
	return Span{Lo: p, Inf: true}
}

// KeySpan returns the span that contains only key.
func KeySpan(key string) Span { return Span{Lo: key, Hi: key + "\x00"} }

// Contains reports whether key is in the span.
func (s Span) Contains(key string) bool { return key >= s.Lo && (s.Inf || key < s.Hi) }

// Overlaps reports whether two spans that are not empty have a key in common.
func (s Span) Overlaps(o Span) bool { return s.Contains(o.Lo) || o.Contains(s.Lo) }

// SingleKey returns the span's key and true if the span contains exactly one.
func (s Span) SingleKey() (string, bool) {
	n := len(s.Lo)
	return s.Lo, !s.Inf && len(s.Hi) == n+1 && s.Hi[n] == 0 && s.Hi[:n] == s.Lo
}
