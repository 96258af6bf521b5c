package nft

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"slices"
	"sync"

	"github.com/google/nftables/expr"
	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"
)

// Expr is one step of a rule. A rule runs its steps in order; a comparison or lookup that fails ends the rule, and the
// packet continues with the next one. Expressions are shared between rules, and must not be modified.
type Expr = expr.Any

// The types of google/nftables that our rules use. That library compiles on Linux only: expr_other.go has stand-ins
// with the same names, so that plans can be built and printed on any system.
type (
	Bitwise     = expr.Bitwise
	Byteorder   = expr.Byteorder
	Cmp         = expr.Cmp
	CmpOp       = expr.CmpOp
	Counter     = expr.Counter
	Ct          = expr.Ct
	CtKey       = expr.CtKey
	Dynset      = expr.Dynset
	Fib         = expr.Fib
	Hash        = expr.Hash
	Immediate   = expr.Immediate
	Limit       = expr.Limit
	Log         = expr.Log
	Lookup      = expr.Lookup
	Masq        = expr.Masq
	Meta        = expr.Meta
	MetaKey     = expr.MetaKey
	NAT         = expr.NAT
	Numgen      = expr.Numgen
	Payload     = expr.Payload
	PayloadBase = expr.PayloadBase
	Reject      = expr.Reject
	Verdict     = expr.Verdict
	VerdictKind = expr.VerdictKind
)

// encodeExpr returns the netlink attributes of e. The result must not be modified. kernelName maps the names of sets
// and chains to those of a generation.
func encodeExpr(e Expr, kernelName func(string) string) ([]byte, error) {
	switch e := e.(type) {
	case *Lookup:
		named := *e
		named.SetName = kernelName(e.SetName)
		return cachedEncoding(named, func() Expr {
			l := named
			l.SetID = setID(l.SetName)
			return &l
		})
	case *Dynset:
		named := *e
		named.SetName = kernelName(e.SetName)
		named.SetID = setID(named.SetName)
		return marshalCanonical(&named)
	case *Verdict:
		named := *e
		if e.Chain != "" {
			named.Chain = kernelName(e.Chain)
		}
		return cachedEncoding(named, func() Expr { return new(named) })
	case *Cmp:
		return cachedEncoding(cmpKey{e.Op, e.Register, string(e.Data)}, func() Expr { return e })
	case *Immediate:
		return cachedEncoding(immediateKey{e.Register, string(e.Data)}, func() Expr { return e })
	case *Bitwise:
		return cachedEncoding(bitwiseKey{e.SourceRegister, e.DestRegister, e.Len, string(e.Mask), string(e.Xor)},
			func() Expr { return e })
	case *Payload:
		return cachedEncoding(*e, func() Expr { return e })
	case *Meta:
		return cachedEncoding(*e, func() Expr { return e })
	case *Ct:
		return cachedEncoding(*e, func() Expr { return e })
	case *NAT:
		return cachedEncoding(*e, func() Expr { return e })
	case *Counter:
		return cachedEncoding(*e, func() Expr { return e })
	case *Limit:
		return cachedEncoding(*e, func() Expr { return e })
	}

	return marshalCanonical(e)
}

// Cache keys for the expressions that are not comparable.
type (
	cmpKey struct {
		op   CmpOp
		reg  uint32
		data string
	}
	immediateKey struct {
		reg  uint32
		data string
	}
	bitwiseKey struct {
		from, to, length uint32
		mask, xor        string
	}
)

// encodingCache holds the encodings of frequent expressions by value. The library allocates for every attribute, and
// every Diff needs the digest of thousands of expressions, of which a few hundred differ. It is emptied when full.
var encodingCache = struct {
	sync.Mutex
	byValue map[any][]byte
}{byValue: map[any][]byte{}}

const maxCachedEncodings = 4096

// cachedEncoding returns the encoding of the expression that key identifies. It calls build only on a miss.
func cachedEncoding[K comparable](key K, build func() Expr) ([]byte, error) {
	encodingCache.Lock()
	defer encodingCache.Unlock()

	if b, ok := encodingCache.byValue[key]; ok {
		return b, nil
	}

	b, err := marshalCanonical(build())
	if err != nil {
		return nil, err
	}
	if len(encodingCache.byValue) >= maxCachedEncodings {
		clear(encodingCache.byValue)
	}

	encodingCache.byValue[key] = b
	return b, nil
}

// marshalCanonical encodes e with google/nftables, corrects the result, and puts it into canonical form.
func marshalCanonical(e Expr) ([]byte, error) {
	b, err := expr.Marshal(unix.NFPROTO_INET, e)
	if err != nil {
		return nil, err
	}

	name, data, err := decodeExpr(b)
	if err != nil {
		return nil, err
	}

	attrs, err := netlink.UnmarshalAttributes(data)
	if err != nil {
		return nil, err
	}

	return appendRawExpr(make([]byte, 0, len(b)), name, func(b []byte) []byte {
		for _, a := range canonicalAttrs(e, correctAttrs(e, attrs)) {
			b = appendAttr(b, a.Type, a.Data)
		}
		return b
	}), nil
}

// correctAttrs fixes what google/nftables v0.3.0 encodes wrongly.
func correctAttrs(e Expr, attrs []netlink.Attribute) []netlink.Attribute {
	switch e := e.(type) {
	case *Ct: // The direction is one byte. The library writes four, and none at all for NFT_CT_DST_IP and its kin.
		if needsDirection(e.Key) {
			return replaceAttr(attrs, unix.NFTA_CT_DIRECTION, []byte{byte(e.Direction)})
		}
	case *Hash: // The library omits seed 0. The kernel then picks a random seed, another one for each rule.
		return replaceAttr(attrs, unix.NFTA_HASH_SEED, binary.BigEndian.AppendUint32(nil, e.Seed))
	}
	return attrs
}

// canonicalAttrs fixes the order of the attributes, and omits those that state a default. The kernel does not care,
// but a rule's digest is stored in its comment: if it changed with the library's version, an upgraded process would
// not recognise its table.
func canonicalAttrs(e Expr, attrs []netlink.Attribute) []netlink.Attribute {
	position := func(a netlink.Attribute) int { return int(a.Type &^ unix.NLA_F_NESTED) }
	var omitIfZero []uint16
	switch e := e.(type) {
	case *Counter:
		omitIfZero = []uint16{unix.NFTA_COUNTER_BYTES, unix.NFTA_COUNTER_PACKETS}
	case *Dynset:
		omitIfZero = []uint16{unix.NFTA_DYNSET_FLAGS}
	case *Hash:
		omitIfZero = []uint16{unix.NFTA_HASH_OFFSET}
	case *Reject:
		if e.Type == unix.NFT_REJECT_TCP_RST {
			omitIfZero = []uint16{unix.NFTA_REJECT_ICMP_CODE}
		}
	case *Lookup:
		order := []uint16{
			unix.NFTA_LOOKUP_SREG, unix.NFTA_LOOKUP_DREG, unix.NFTA_LOOKUP_SET, unix.NFTA_LOOKUP_SET_ID,
			unix.NFTA_LOOKUP_FLAGS,
		}
		position = func(a netlink.Attribute) int { return slices.Index(order, a.Type) }
	}

	slices.SortStableFunc(attrs, func(a, b netlink.Attribute) int { return cmp.Compare(position(a), position(b)) })
	return slices.DeleteFunc(attrs, func(a netlink.Attribute) bool {
		return slices.Contains(omitIfZero, a.Type) && len(bytes.Trim(a.Data, "\x00")) == 0
	})
}

func replaceAttr(attrs []netlink.Attribute, typ uint16, data []byte) []netlink.Attribute {
	attrs = slices.DeleteFunc(attrs, func(a netlink.Attribute) bool { return a.Type == typ })
	return append(attrs, netlink.Attribute{Type: typ, Data: data})
}

// digestInput returns what e contributes to the digest of its rule: its encoding, with names that have no suffix.
func digestInput(e Expr) []byte {
	b, _ := encodeExpr(e, func(name string) string { return name }) // sending the rule reports the error
	return b
}
