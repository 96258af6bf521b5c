package nft

import (
	"encoding/binary"
	"hash/fnv"
	"slices"
	"strconv"

	"github.com/google/nftables"
	"golang.org/x/sys/unix"
)

// setID derives a set's ID from its name. The kernel finds a set created in the same transaction by either.
func setID(name string) uint32 {
	h := fnv.New32a()
	h.Write([]byte(name))
	return h.Sum32() | 1
}

// Message types of the nftables subsystem, and attributes for which neither x/sys nor google/nftables has a name.
const (
	subsysNFTables = unix.NFNL_SUBSYS_NFTABLES << 8
	msgNewTable    = subsysNFTables | unix.NFT_MSG_NEWTABLE
	msgDelTable    = subsysNFTables | unix.NFT_MSG_DELTABLE
	msgGetTable    = subsysNFTables | unix.NFT_MSG_GETTABLE
	msgNewChain    = subsysNFTables | unix.NFT_MSG_NEWCHAIN
	msgGetChain    = subsysNFTables | unix.NFT_MSG_GETCHAIN
	msgDelChain    = subsysNFTables | unix.NFT_MSG_DELCHAIN
	msgNewRule     = subsysNFTables | unix.NFT_MSG_NEWRULE
	msgGetRule     = subsysNFTables | unix.NFT_MSG_GETRULE
	msgDelRule     = subsysNFTables | unix.NFT_MSG_DELRULE
	msgNewSet      = subsysNFTables | unix.NFT_MSG_NEWSET
	msgGetSet      = subsysNFTables | unix.NFT_MSG_GETSET
	msgDelSet      = subsysNFTables | unix.NFT_MSG_DELSET
	msgNewElem     = subsysNFTables | unix.NFT_MSG_NEWSETELEM
	msgGetElem     = subsysNFTables | unix.NFT_MSG_GETSETELEM
	msgDelElem     = subsysNFTables | unix.NFT_MSG_DELSETELEM

	attrSetExpr     = 17 // NFTA_SET_EXPR
	attrSetFieldLen = 1  // NFTA_SET_FIELD_LEN
)

// batch builds one transaction: a sequence of netlink messages for a single send.
type batch struct {
	buf          []byte
	err          error // of the first expression that could not be encoded
	table        string
	gen          uint8           // suffix of the names of sets and regular chains
	unversioned  map[string]bool // names that get no suffix
	messages     uint32          // also the next sequence number, by which an error refers to its message
	lastOffset   int             // where the last message begins
	maxListBytes int             // bytes of elements per message; 0: maxElementListBytes
	checkOnly    bool            // the batch gets no end, so the kernel validates it and rolls it back
}

// kernelName returns the name of a set or chain in the batch's generation.
func (t *batch) kernelName(logical string) string {
	if t.gen == 0 || t.unversioned[logical] {
		return logical
	}
	return logical + "." + strconv.Itoa(int(t.gen))
}

func (t *batch) addMessage(typ, flags uint16, body func([]byte) []byte) {
	if t.messages == 0 {
		t.addRawMessage(unix.NFNL_MSG_BATCH_BEGIN, unix.NLM_F_REQUEST, 0, unix.NFNL_SUBSYS_NFTABLES, nil)
	}
	t.addRawMessage(typ, flags|unix.NLM_F_REQUEST, unix.NFPROTO_INET, 0, body)
}

func (t *batch) addRawMessage(typ, flags uint16, family byte, res uint16, body func([]byte) []byte) {
	at := len(t.buf)
	t.lastOffset = at
	b := append(t.buf, make([]byte, 16)...)

	b = append(b, family, 0, byte(res>>8), byte(res))
	if body != nil {
		b = body(b)
	}

	binary.NativeEndian.PutUint32(b[at:], uint32(len(b)-at))
	binary.NativeEndian.PutUint16(b[at+4:], typ)
	binary.NativeEndian.PutUint16(b[at+6:], flags)
	binary.NativeEndian.PutUint32(b[at+8:], t.messages)
	t.messages++
	t.buf = b
}

// finish ends the batch, and requests an acknowledgement for the last message only. The kernel reports every failed
// message anyway, and a single answer cannot overflow the receive buffer.
func (t *batch) finish() []byte {
	flags := t.buf[t.lastOffset+6:]
	binary.NativeEndian.PutUint16(flags, binary.NativeEndian.Uint16(flags)|unix.NLM_F_ACK)
	if !t.checkOnly {
		t.addRawMessage(unix.NFNL_MSG_BATCH_END, unix.NLM_F_REQUEST, 0, unix.NFNL_SUBSYS_NFTABLES, nil)
	}
	return t.buf
}

func (t *batch) addTable() {
	t.addMessage(msgNewTable, unix.NLM_F_CREATE, func(b []byte) []byte {
		b = appendString(b, unix.NFTA_TABLE_NAME, t.table)
		return appendU32(b, unix.NFTA_TABLE_FLAGS, 0)
	})
}

func (t *batch) delTable() {
	t.addMessage(msgDelTable, 0, func(b []byte) []byte { return appendString(b, unix.NFTA_TABLE_NAME, t.table) })
}

// addChain creates a chain. It fails if the chain exists, because its rules would then be duplicated.
func (t *batch) addChain(c *Chain) {
	t.addMessage(msgNewChain, unix.NLM_F_CREATE|unix.NLM_F_EXCL, func(b []byte) []byte {
		b = appendString(b, unix.NFTA_CHAIN_TABLE, t.table)
		b = appendString(b, unix.NFTA_CHAIN_NAME, t.kernelName(c.Name))
		if !c.isBase() {
			return b
		}

		b = appendNested(b, unix.NFTA_CHAIN_HOOK, func(b []byte) []byte {
			b = appendU32(b, unix.NFTA_HOOK_HOOKNUM, uint32(c.Hook))
			return appendU32(b, unix.NFTA_HOOK_PRIORITY, uint32(c.Priority))
		})

		policy := uint32(codeAccept)
		if c.DropByDefault {
			policy = codeDrop
		}

		b = appendU32(b, unix.NFTA_CHAIN_POLICY, policy)
		return appendString(b, unix.NFTA_CHAIN_TYPE, string(c.Type))
	})
}

// delChain takes the name in the kernel.
func (t *batch) delChain(name string) {
	t.addMessage(msgDelChain, 0, func(b []byte) []byte {
		b = appendString(b, unix.NFTA_CHAIN_TABLE, t.table)
		return appendString(b, unix.NFTA_CHAIN_NAME, name)
	})
}

// ownRuleTag marks our rules in their user data. The nft tool does not write it. Rules that nft loaded from a listing
// have our comments but other expressions, and must be replaced.
const ownRuleTag = 0x63

// addRule inserts a rule before the rule with the handle before, or appends it if that is 0. chain is the name in the
// kernel.
func (t *batch) addRule(chain string, r *Rule, before uint64) {
	flags := uint16(unix.NLM_F_CREATE)
	if before == 0 {
		flags |= unix.NLM_F_APPEND
	}

	t.addMessage(msgNewRule, flags, func(b []byte) []byte {
		b = appendString(b, unix.NFTA_RULE_TABLE, t.table)
		b = appendString(b, unix.NFTA_RULE_CHAIN, chain)
		if before != 0 {
			b = appendU64(b, unix.NFTA_RULE_POSITION, before)
		}

		b = appendNested(b, unix.NFTA_RULE_EXPRESSIONS, func(b []byte) []byte {
			for _, e := range r.Exprs {
				b = t.appendExpr(b, unix.NFTA_LIST_ELEM, e)
			}
			return b
		})

		c := r.ID + " " + r.exprDigest() + " g" + strconv.Itoa(int(t.gen))
		// A comment, as nft writes it.
		return appendAttr(b, unix.NFTA_RULE_USERDATA,
			append(append([]byte{0, byte(len(c) + 1)}, c...), 0, ownRuleTag, 0))
	})
}

// appendExpr appends an expression as a nested attribute.
func (t *batch) appendExpr(b []byte, typ uint16, e Expr) []byte {
	encoded, err := encodeExpr(e, t.kernelName)
	keepFirstError(&t.err, err)
	return appendAttr(b, typ|unix.NLA_F_NESTED, encoded)
}

// delRule deletes one rule, or with handle 0 all of a chain. chain is the name in the kernel.
func (t *batch) delRule(chain string, handle uint64) {
	t.addMessage(msgDelRule, 0, func(b []byte) []byte {
		b = appendString(b, unix.NFTA_RULE_TABLE, t.table)
		b = appendString(b, unix.NFTA_RULE_CHAIN, chain)
		if handle != 0 {
			b = appendU64(b, unix.NFTA_RULE_HANDLE, handle)
		}
		return b
	})
}

func (t *batch) addSet(s *Set) {
	t.addMessage(msgNewSet, unix.NLM_F_CREATE|unix.NLM_F_EXCL, func(b []byte) []byte {
		name := t.kernelName(s.Name)
		b = appendString(b, unix.NFTA_SET_TABLE, t.table)
		b = appendString(b, unix.NFTA_SET_NAME, name)
		b = appendU32(b, unix.NFTA_SET_FLAGS, s.kernelFlags())
		b = appendU32(b, unix.NFTA_SET_KEY_TYPE, datatypeID(s.Key))
		b = appendU32(b, unix.NFTA_SET_KEY_LEN, uint32(kernelLen(s.Key)))
		b = appendU32(b, unix.NFTA_SET_ID, setID(name))

		if s.isVerdictMap() {
			b = appendU32(b, unix.NFTA_SET_DATA_TYPE, unix.NFT_DATA_VERDICT)
			b = appendU32(b, unix.NFTA_SET_DATA_LEN, 0)
		} else if s.Data != nil {
			b = appendU32(b, unix.NFTA_SET_DATA_TYPE, datatypeID(s.Data))
			b = appendU32(b, unix.NFTA_SET_DATA_LEN, uint32(kernelLen(s.Data)))
		}

		if s.Timeout != 0 {
			b = appendU64(b, unix.NFTA_SET_TIMEOUT, uint64(s.Timeout.Milliseconds()))
		}

		if size := s.kernelSize(); size != 0 || s.hasConcatenatedIntervals() {
			b = appendSetDescription(b, s, size)
		}

		// The byte order in which nft prints and sorts keys and data: 1 host order, 2 network order.
		byteOrders := appendUserData(nil, 0, listingByteOrder(s.Key))
		byteOrders = appendUserData(byteOrders, 1, listingByteOrder(s.Data))
		b = appendAttr(b, unix.NFTA_SET_USERDATA, byteOrders)

		if s.Counter {
			b = t.appendExpr(b, attrSetExpr, Count)
		} else if s.Limits {
			b = t.appendExpr(b, attrSetExpr, elementLimit(U32(1)))
		}

		return b
	})
}

// hasConcatenatedIntervals reports whether the keys of the set are ranges over several fields.
func (s *Set) hasConcatenatedIntervals() bool { return s.Interval && len(s.Key) > 1 }

func (s *Set) kernelFlags() (flags uint32) {
	if s.Interval {
		flags |= unix.NFT_SET_INTERVAL
	}
	if s.Data != nil {
		flags |= unix.NFT_SET_MAP
	}
	if s.Timeouts || s.Timeout != 0 {
		flags |= unix.NFT_SET_TIMEOUT
	}
	if s.Dynamic {
		flags |= unix.NFT_SET_EVAL
	}
	if s.hasConcatenatedIntervals() {
		flags |= nftables.NFT_SET_CONCAT
	}

	return flags
}

// appendSetDescription appends the size of the set, unless it is 0, and the field lengths of concatenated intervals.
func appendSetDescription(b []byte, s *Set, size uint32) []byte {
	return appendNested(b, unix.NFTA_SET_DESC, func(b []byte) []byte {
		if size != 0 {
			b = appendU32(b, unix.NFTA_SET_DESC_SIZE, size)
		}
		if !s.hasConcatenatedIntervals() {
			return b
		}

		return appendNested(b, nftables.NFTA_SET_DESC_CONCAT, func(b []byte) []byte {
			for _, f := range s.Key {
				b = appendNested(b, unix.NFTA_LIST_ELEM, func(b []byte) []byte {
					return appendU32(b, attrSetFieldLen, uint32(typeInfos[f].len))
				})
			}
			return b
		})
	})
}

func listingByteOrder(fields []Type) uint32 {
	if len(fields) == 1 && (fields[0] == TypeMark || fields[0] == TypePriority || fields[0] == TypeIfIndex ||
		fields[0] == TypeIfName) {
		return 1
	}
	return 2
}

// appendUserData appends an entry in libnftnl's type-length-value format.
func appendUserData(b []byte, typ byte, n uint32) []byte {
	return binary.NativeEndian.AppendUint32(append(b, typ, 4), n)
}

// delSet takes the name in the kernel.
func (t *batch) delSet(name string) {
	t.addMessage(msgDelSet, 0, func(b []byte) []byte {
		b = appendString(b, unix.NFTA_SET_TABLE, t.table)
		return appendString(b, unix.NFTA_SET_NAME, name)
	})
}

// flushSet deletes all elements.
func (t *batch) flushSet(s *Set) {
	t.addMessage(msgDelElem, 0, func(b []byte) []byte {
		b = appendString(b, unix.NFTA_SET_ELEM_LIST_TABLE, t.table)
		return appendString(b, unix.NFTA_SET_ELEM_LIST_SET, t.kernelName(s.Name))
	})
}

// A list of elements is one attribute, and an attribute's length has 16 bits.
const (
	maxElementsPerMessage = 400
	maxElementListBytes   = 60_000
)

// addElementMessages adds or deletes elements, split into as many messages as it takes.
func (t *batch) addElementMessages(typ uint16, s *Set, es []Element) {
	for len(es) > 0 {
		from, n := len(t.buf), len(es)
		es = t.addElementMessage(typ, s, es)
		t.buf = slices.Grow(t.buf, len(es)*(len(t.buf)-from)/(n-len(es))) // grow once: there may be a million elements
	}
}

// addElementMessage appends one message and returns the elements that did not fit.
func (t *batch) addElementMessage(typ uint16, s *Set, es []Element) []Element {
	var flags uint16
	if typ == msgNewElem {
		flags = unix.NLM_F_CREATE
	}
	if typ == msgNewElem && !s.Dynamic {
		flags |= unix.NLM_F_EXCL // an element that exists already is drift, and must be reported
	}

	name := t.kernelName(s.Name)
	maxBytes := maxElementListBytes
	if t.maxListBytes > 0 {
		maxBytes = t.maxListBytes
	}

	n := 0
	t.addMessage(typ, flags, func(b []byte) []byte {
		b = appendString(b, unix.NFTA_SET_ELEM_LIST_TABLE, t.table)
		b = appendString(b, unix.NFTA_SET_ELEM_LIST_SET, name)
		b = appendU32(b, unix.NFTA_SET_ELEM_LIST_SET_ID, setID(name))
		return appendNested(b, unix.NFTA_SET_ELEM_LIST_ELEMENTS, func(b []byte) []byte {
			start := len(b)
			for n < len(es) && n < maxElementsPerMessage && len(b)-start < maxBytes {
				b = t.appendElement(b, s, &es[n], typ == msgDelElem)
				n++
			}
			return b
		})
	})

	return es[n:]
}

func (t *batch) appendElement(b []byte, s *Set, e *Element, del bool) []byte {
	w := kernelLen(s.Key)
	ranges := s.Interval && len(s.Key) > 1
	b = appendNested(b, unix.NFTA_LIST_ELEM, func(b []byte) []byte {
		b = appendValue(b, unix.NFTA_SET_ELEM_KEY, e.Key[:w])
		if ranges {
			b = appendValue(b, nftables.NFTA_SET_ELEM_KEY_END, e.lastKey()[:w])
		}
		if del {
			return b
		}

		if s.isVerdictMap() {
			b = appendNested(b, unix.NFTA_SET_ELEM_DATA, func(b []byte) []byte { return t.appendVerdict(b, e.Verdict) })
		} else if s.Data != nil {
			b = appendValue(b, unix.NFTA_SET_ELEM_DATA, e.Data[:kernelLen(s.Data)])
		} else if s.Limits {
			b = t.appendExpr(b, unix.NFTA_SET_ELEM_EXPR, elementLimit(e.Data))
		}

		if e.Timeout != 0 {
			b = appendU64(b, unix.NFTA_SET_ELEM_TIMEOUT, uint64(e.Timeout.Milliseconds()))
		}

		if s.Counter && e.Packets > 0 {
			b = appendNested(b, unix.NFTA_SET_ELEM_EXPR, func(b []byte) []byte {
				return appendRawExpr(b, "counter", func(b []byte) []byte {
					b = appendU64(b, unix.NFTA_COUNTER_BYTES, e.Bytes)
					return appendU64(b, unix.NFTA_COUNTER_PACKETS, e.Packets)
				})
			})
		}

		return b
	})

	if s.Interval && !ranges { // an interval of one field is two elements: its start, and the first key after it
		if after, ok := successorKey(e.lastKey()[:w]); ok {
			b = appendNested(b, unix.NFTA_LIST_ELEM, func(b []byte) []byte {
				b = appendValue(b, unix.NFTA_SET_ELEM_KEY, after)
				return appendU32(b, unix.NFTA_SET_ELEM_FLAGS, unix.NFT_SET_ELEM_INTERVAL_END)
			})
		}
	}

	return b
}

// appendVerdict appends the value of an element of a verdict map.
func (t *batch) appendVerdict(b []byte, v *Verdict) []byte {
	return appendNested(b, unix.NFTA_DATA_VERDICT, func(b []byte) []byte {
		b = appendU32(b, unix.NFTA_VERDICT_CODE, uint32(v.Kind))
		if v.Chain != "" {
			b = appendString(b, unix.NFTA_VERDICT_CHAIN, t.kernelName(v.Chain))
		}
		return b
	})
}

// successorKey returns the key after s in network order, or false if s is the largest.
func successorKey(s string) (string, bool) {
	b := []byte(s)
	for i := len(b) - 1; i >= 0; i-- {
		b[i]++
		if b[i] != 0 {
			return string(b), true
		}
	}
	return "", false
}

// addDelta appends the messages for d. handle returns the handle of an existing rule.
func (t *batch) addDelta(d *Delta, handle func(chain, id string) uint64) {
	if d.NewTable {
		t.addTable()
	}

	for i := range d.AddSets {
		t.addSet(&d.AddSets[i])
	}

	for i := range d.AddChains {
		t.addChain(&d.AddChains[i])
	}

	for _, r := range d.DelRules {
		t.delRule(t.kernelName(r.Chain), handle(r.Chain, r.ID))
	}

	for i := range d.Elements {
		t.addElementMessages(msgDelElem, d.Elements[i].Set, d.Elements[i].Del)
	}

	for i := range d.AddRules {
		r := &d.AddRules[i]
		var before uint64
		if r.Before != "" {
			before = handle(r.Chain, r.Before)
		}
		t.addRule(t.kernelName(r.Chain), &r.Rule, before)
	}

	// Elements come after rules: the kernel walks a whole map for each chain that starts to use it.
	for i := range d.Elements {
		t.addElementMessages(msgNewElem, d.Elements[i].Set, d.Elements[i].Add)
	}

	for _, c := range d.DelChains {
		t.delChain(t.kernelName(c))
	}

	for _, s := range d.DelSets {
		t.delSet(t.kernelName(s))
	}
}
