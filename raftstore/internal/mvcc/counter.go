package mvcc

import "strconv"

// maxNumberLen is the length of the longest int64 in decimal.
const maxNumberLen = len("-9223372036854775808")

// ParseNumber reads the value of a counter: a decimal int64.
func ParseNumber(value []byte) (n int64, ok bool) {
	if len(value) > maxNumberLen {
		return 0, false
	}
	n, err := strconv.ParseInt(string(value), 10, 64)
	return n, err == nil
}

// AddNumbers returns n + delta, or false if that overflows.
func AddNumbers(n, delta int64) (sum int64, ok bool) {
	sum = n + delta
	return sum, (sum > n) == (delta > 0)
}

// addToVersion returns a counter's next number. An absent key counts as 0.
func addToVersion(old Version, delta int64) (int64, Status) {
	if !old.Exists() {
		return delta, OK
	}
	if old.valueLen() > maxNumberLen {
		return 0, NotNumber
	}

	var buf [maxNumberLen]byte
	n, ok := ParseNumber(old.appendValue(buf[:0]))
	if !ok {
		return 0, NotNumber
	}

	sum, ok := AddNumbers(n, delta)
	if !ok {
		return 0, Overflow
	}
	return sum, OK
}

// addToKey puts a counter's next number, and reports the new version in r, which may be nil.
func (w *txnWriter) addToKey(o *Op, r *OpResult) {
	old, at := w.s.newestVersion(o.Key)
	sum, status := addToVersion(old, o.Delta)
	if status != OK {
		return // overwritten by this transaction, which Check would have rejected
	}

	w.s.digits = strconv.AppendInt(w.s.digits[:0], sum, 10)
	w.putKey(o.Key, w.s.digits, w.lifetimeAfter(o, old), old, at)
	if r != nil {
		r.Read = []Version{w.s.versionAt(w.s.log[len(w.s.log)-1])}
	}
}
