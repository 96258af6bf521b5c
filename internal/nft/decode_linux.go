package nft

import (
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/google/nftables"
	"golang.org/x/sys/unix"
)

func decodeChain(b []byte) (table string, c Chain, err error) {
	err = eachAttr(b, func(typ uint16, d []byte) {
		switch typ {
		case unix.NFTA_CHAIN_TABLE:
			table = decodeString(d)
		case unix.NFTA_CHAIN_NAME:
			c.Name = decodeString(d)
		case unix.NFTA_CHAIN_HOOK:
			keepFirstError(&err, eachAttr(d, func(typ uint16, d []byte) {
				switch typ {
				case unix.NFTA_HOOK_HOOKNUM:
					c.Hook = Hook(decodeU32(d))
				case unix.NFTA_HOOK_PRIORITY:
					c.Priority = int32(decodeU32(d))
				}
			}))
		case unix.NFTA_CHAIN_POLICY:
			c.DropByDefault = decodeU32(d) == codeDrop
		case unix.NFTA_CHAIN_TYPE:
			c.Type = ChainType(decodeString(d))
		}
	})

	if c.Type == Regular {
		c.DropByDefault = false
	}

	return table, c, err
}

// kernelRule is a rule as the kernel has it.
type kernelRule struct {
	Rule
	table, chain string
	gen          int // from the comment; -1 for a foreign rule
}

func decodeRule(b []byte) (r kernelRule, err error) {
	r.gen = -1
	err = eachAttr(b, func(typ uint16, d []byte) {
		switch typ {
		case unix.NFTA_RULE_TABLE:
			r.table = decodeString(d)
		case unix.NFTA_RULE_CHAIN:
			r.chain = decodeString(d)
		case unix.NFTA_RULE_HANDLE:
			r.Handle = decodeU64(d)
		case unix.NFTA_RULE_EXPRESSIONS:
			keepFirstError(&err, eachAttr(d, func(_ uint16, d []byte) {
				p, n, e := decodeCounter(d)
				r.Packets, r.Bytes = r.Packets+p, r.Bytes+n
				keepFirstError(&err, e)
			}))
		case unix.NFTA_RULE_USERDATA:
			marked := false
			for len(d) >= 2 && len(d) >= 2+int(d[1]) { // libnftnl's format: type, length, value
				marked = marked || d[0] == ownRuleTag
				f := strings.Fields(decodeString(d[2 : 2+int(d[1])]))
				if d[0] == 0 && len(f) == 3 && strings.HasPrefix(f[2], "g") {
					if g, e := strconv.Atoi(f[2][1:]); e == nil && g >= 0 && g <= 1 {
						r.ID, r.storedDigest, r.gen = f[0], f[1], g
					}
				}
				d = d[2+int(d[1]):]
			}

			if !marked {
				r.gen = -1
			}
		}
	})

	if r.gen < 0 {
		r.markForeign()
	}

	return r, err
}

// markForeign gives the rule an ID that no plan has, so that Diff deletes it.
func (r *kernelRule) markForeign() { r.ID, r.storedDigest = "#"+strconv.FormatUint(r.Handle, 10), "-" }

// decodeExpr splits an expression into its name and its attributes.
func decodeExpr(b []byte) (name string, data []byte, err error) {
	err = eachAttr(b, func(typ uint16, d []byte) {
		switch typ {
		case unix.NFTA_EXPR_NAME:
			name = decodeString(d)
		case unix.NFTA_EXPR_DATA:
			data = d
		}
	})
	return name, data, err
}

// decodeCounter returns the values of a counter expression, and zeros for any other.
func decodeCounter(b []byte) (packets, bytes uint64, err error) {
	name, data, err := decodeExpr(b)
	if name == "counter" {
		keepFirstError(&err, eachAttr(data, func(typ uint16, d []byte) {
			switch typ {
			case unix.NFTA_COUNTER_BYTES:
				bytes = decodeU64(d)
			case unix.NFTA_COUNTER_PACKETS:
				packets = decodeU64(d)
			}
		}))
	}

	return packets, bytes, err
}

func decodeSet(b []byte) (table string, s Set, err error) {
	var keyMagic, dataMagic uint32
	isMap := false
	err = eachAttr(b, func(typ uint16, d []byte) {
		switch typ {
		case unix.NFTA_SET_TABLE:
			table = decodeString(d)
		case unix.NFTA_SET_NAME:
			s.Name = decodeString(d)
		case unix.NFTA_SET_FLAGS:
			f := decodeU32(d)
			isMap = f&unix.NFT_SET_MAP != 0
			s.Interval = f&unix.NFT_SET_INTERVAL != 0
			s.Timeouts = f&unix.NFT_SET_TIMEOUT != 0
			s.Dynamic = f&unix.NFT_SET_EVAL != 0
		case unix.NFTA_SET_KEY_TYPE:
			keyMagic = decodeU32(d)
		case unix.NFTA_SET_DATA_TYPE:
			dataMagic = decodeU32(d)
		case unix.NFTA_SET_DESC:
			keepFirstError(&err, eachAttr(d, func(typ uint16, d []byte) {
				if typ == unix.NFTA_SET_DESC_SIZE {
					s.Size = decodeU32(d)
				}
			}))
		case unix.NFTA_SET_TIMEOUT:
			s.Timeout = time.Duration(decodeU64(d)) * time.Millisecond
		case attrSetExpr:
			name, _, e := decodeExpr(d)
			s.Counter, s.Limits = name == "counter", name == "limit"
			keepFirstError(&err, e)
		}
	})

	s.Key = fieldsOfDatatype(keyMagic)
	if isMap {
		s.Data = fieldsOfDatatype(dataMagic)
		if dataMagic == unix.NFT_DATA_VERDICT {
			s.Data = []Type{TypeVerdict}
		}
	}

	return table, s, err
}

// fieldsOfDatatype is the inverse of datatypeID. It returns nil if a field has an unknown type.
func fieldsOfDatatype(m uint32) []Type {
	var out []Type
	for ; m != 0; m >>= 6 {
		i := slices.IndexFunc(typeInfos[:], func(t typeInfo) bool { return t.magic == m&63 })
		if i <= 0 {
			return nil
		}
		out = append(out, Type(i))
	}

	slices.Reverse(out)
	return out
}

// kernelElement is an element as the kernel stores it: the end of an interval of one field is a separate element.
type kernelElement struct {
	Element
	isEnd bool
}

func decodeElements(b []byte, s *Set) (out []kernelElement, err error) {
	err = eachAttr(b, func(typ uint16, d []byte) {
		if typ != unix.NFTA_SET_ELEM_LIST_ELEMENTS {
			return
		}

		keepFirstError(&err, eachAttr(d, func(_ uint16, d []byte) {
			p, e := decodeElement(d, s)
			if n := paddedLen(s.Key); e == nil && s.Key != nil && (len(p.Key) != n || p.End != "" && len(p.End) != n) {
				e = errTruncated
			}
			keepFirstError(&err, e)
			if e == nil {
				out = append(out, p)
			}
		}))
	})

	return out, err
}

func decodeElement(b []byte, s *Set) (p kernelElement, err error) {
	err = eachAttr(b, func(typ uint16, d []byte) {
		switch typ {
		case unix.NFTA_SET_ELEM_KEY, nftables.NFTA_SET_ELEM_KEY_END:
			to := &p.Key
			if typ == nftables.NFTA_SET_ELEM_KEY_END {
				to = &p.End
			}
			keepFirstError(&err, eachAttr(d, func(typ uint16, d []byte) {
				if typ == unix.NFTA_DATA_VALUE {
					*to = paddedString(d)
				}
			}))
		case unix.NFTA_SET_ELEM_DATA:
			keepFirstError(&err, eachAttr(d, func(typ uint16, d []byte) {
				switch typ {
				case unix.NFTA_DATA_VALUE:
					p.Data = paddedString(d)
				case unix.NFTA_DATA_VERDICT:
					p.Verdict = &Verdict{}
					keepFirstError(&err, eachAttr(d, func(typ uint16, d []byte) {
						switch typ {
						case unix.NFTA_VERDICT_CODE:
							p.Verdict.Kind = VerdictKind(int32(decodeU32(d)))
						case unix.NFTA_VERDICT_CHAIN:
							p.Verdict.Chain = decodeString(d)
						}
					}))
				}
			}))
		case unix.NFTA_SET_ELEM_FLAGS:
			p.isEnd = decodeU32(d)&1 != 0
		case unix.NFTA_SET_ELEM_TIMEOUT:
			p.Timeout = time.Duration(decodeU64(d)) * time.Millisecond
		case unix.NFTA_SET_ELEM_EXPIRATION:
			p.Expires = time.Duration(decodeU64(d)) * time.Millisecond
		case unix.NFTA_SET_ELEM_EXPR:
			var e error
			p.Packets, p.Bytes, e = decodeCounter(d)
			keepFirstError(&err, e)

			if s.Limits {
				_, data, _ := decodeExpr(d)
				keepFirstError(&err, eachAttr(data, func(typ uint16, d []byte) {
					if typ == unix.NFTA_LIMIT_RATE {
						p.Data = U32(uint32(decodeU64(d)))
					}
				}))
			}
		}
	})

	if p.Timeout == s.Timeout {
		p.Timeout = 0
	}
	if p.End == p.Key {
		p.End = ""
	}

	return p, err
}

func paddedString(d []byte) string { return string(appendPadding(slices.Clip(d), len(d))) }

// mergeIntervalEnds converts the kernel's elements to sorted Elements.
func mergeIntervalEnds(s *Set, ps []kernelElement) []Element {
	out := make([]Element, 0, len(ps))
	if !s.Interval || len(s.Key) > 1 {
		for i := range ps {
			out = append(out, ps[i].Element)
		}
		SortElements(out)
		return out
	}

	slices.SortFunc(ps, func(a, b kernelElement) int {
		if c := strings.Compare(a.Key, b.Key); c != 0 {
			return c
		}
		if a.isEnd == b.isEnd {
			return 0
		} else if a.isEnd {
			return -1
		}
		return 1
	})

	w := kernelLen(s.Key)
	open := false
	for i := range ps {
		if ps[i].isEnd {
			if open {
				open = false
				e := &out[len(out)-1]
				if last, ok := predecessorKey(ps[i].Key[:w]); ok && paddedString([]byte(last)) != e.Key {
					e.End = paddedString([]byte(last))
				}
			}
			continue
		}

		out, open = append(out, ps[i].Element), true
	}

	if open {
		e := &out[len(out)-1]
		if last := paddedString([]byte(strings.Repeat("\xff", w))); last != e.Key {
			e.End = last
		}
	}

	return out
}

// predecessorKey returns the key before s in network order, or false if s is the smallest.
func predecessorKey(s string) (string, bool) {
	b := []byte(s)
	for i := len(b) - 1; i >= 0; i-- {
		b[i]--
		if b[i] != 0xff {
			return string(b), true
		}
	}
	return "", false
}
