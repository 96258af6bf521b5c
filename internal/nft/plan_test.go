package nft

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/testing/goldentest"
)

func TestString(t *testing.T) {
	p := samplePlan(3)
	if err := p.Validate(); err != nil {
		t.Fatal(err)
	}
	goldentest.Text(t, "testdata/sample.golden", p.String())
	goldentest.Text(t, "testdata/sample-new.golden", Diff(nil, p).String())
}

func TestValidate(t *testing.T) {
	for name, spoil := range map[string]func(*Plan){
		"table name":           func(p *Plan) { p.Table = "a b" },
		"set twice":            func(p *Plan) { p.Sets = append(p.Sets, p.Sets[0]) },
		"generation in a name": func(p *Plan) { p.Sets[0].Name = "x.1" },
		"no key":               func(p *Plan) { p.Sets[0].Key = nil },
		"verdict as key":       func(p *Plan) { p.Sets[0].Key = []Type{TypeVerdict} },
		"verdict among data":   func(p *Plan) { p.Sets[0].Data = []Type{TypeMark, TypeVerdict} },
		"dynamic without size": func(p *Plan) { p.Set("seen").Size = 0 },
		"short key":            func(p *Plan) { p.Sets[0].Elements[0].Key = "x" },
		"no data":              func(p *Plan) { p.Sets[0].Elements[0].Data = "" },
		"no verdict":           func(p *Plan) { p.Set("classes").Elements[0].Verdict = nil },
		"not sorted":           func(p *Plan) { slices.Reverse(p.Sets[0].Elements) },
		"range in a set":       func(p *Plan) { p.Sets[0].Elements[0].End = p.Sets[0].Elements[1].Key },
		"range backwards":      func(p *Plan) { p.Set("nets").Elements[0].End = "\x00\x00\x00\x00" },
		"overlap":              func(p *Plan) { p.Set("nets").Elements[0].End = "\x0a\x01\x00\x00" },
		"chain twice":          func(p *Plan) { p.Chains = append(p.Chains, p.Chains[3]) },
		"goto nowhere":         func(p *Plan) { p.Set("classes").Elements[0].Verdict = Goto("nowhere") },
		"jump to a base chain": func(p *Plan) { p.Chains[3].Rules[1].Exprs = []Expr{Jump("in")} },
		"rule twice":           func(p *Plan) { p.Chains[3].Rules[1].ID = "pick" },
		"space in a rule":      func(p *Plan) { p.Chains[3].Rules[1].ID = "a b" },
		"lookup in no set":     func(p *Plan) { p.Chains[3].Rules[1].Exprs = []Expr{InSet("none", R0)} },
		"map as a set":         func(p *Plan) { p.Chains[3].Rules[1].Exprs = []Expr{InSet("nets", R0)} },
		"get from a set":       func(p *Plan) { p.Chains[3].Rules[1].Exprs = []Expr{MapGet("hits", R0, R0)} },
		"verdict from a map":   func(p *Plan) { p.Chains[3].Rules[1].Exprs = []Expr{VerdictMap("services", R0)} },
		"update of a fixed":    func(p *Plan) { p.Chains[3].Rules[1].Exprs = []Expr{UpdateMap("hits", R0, R0, 0)} },
		"set named as a chain": func(p *Plan) { p.Sets[0].Name = "in" },
	} {
		p := samplePlan(3)
		spoil(p)
		var fe *clusterparts.FieldError
		if err := p.Validate(); !errors.As(err, &fe) {
			t.Errorf("%s: %v, want a FieldError", name, err)
		}
	}
}

// randomPlan is a random plan of few names, so that two have much in common.
func randomPlan(r *rand.Rand) *Plan {
	p := &Plan{Table: "test"}
	for i := range 4 {
		c := Chain{Name: fmt.Sprint("chain-", i)}
		if i < 2 {
			c.Type, c.Hook, c.Priority = Filter, Hook(i+1), int32(i)
		} else if r.IntN(3) == 0 {
			continue
		}
		p.Chains = append(p.Chains, c)
	}

	sets := []Set{
		{Name: "plain", Key: []Type{TypeIPv4, TypePort}},
		{Name: "map", Key: []Type{TypeMark}, Data: []Type{TypeIPv4, TypePort}},
		{Name: "verdicts", Key: []Type{TypeMark, TypePort}, Data: []Type{TypeVerdict}},
		{Name: "ranges", Key: []Type{TypePort}, Data: []Type{TypeMark}, Interval: true},
		{Name: "ranges6", Key: []Type{TypeIPv6}, Interval: true},
		{Name: "boxes", Key: []Type{TypeProto, TypePort}, Data: []Type{TypeMark}, Interval: true},
		{Name: "counted", Key: []Type{TypeIPv6, TypeMark}, Counter: true},
		{Name: "timed", Key: []Type{TypeIfName}, Timeouts: true},
		{Name: "rates", Key: []Type{TypeMark}, Limits: true},
	}

	for _, s := range sets {
		if r.IntN(5) == 0 {
			continue
		}

		n := r.IntN(12)
		for range n {
			s.Elements = append(s.Elements, randomElement(r, p, &s))
		}

		SortElements(s.Elements)
		s.Elements = slices.CompactFunc(s.Elements, func(a, b Element) bool { return a.Key == b.Key })
		if s.Interval { // no two may overlap
			var apart []Element
			for _, e := range s.Elements {
				if len(apart) == 0 || apart[len(apart)-1].lastKey() < e.Key {
					apart = append(apart, e)
				}
			}
			s.Elements = apart
		}

		p.Sets = append(p.Sets, s)
	}

	for i := range p.Chains {
		c := &p.Chains[i]
		for _, j := range r.Perm(6)[:r.IntN(6)] {
			rule := Rule{
				ID:    fmt.Sprint("rule-", j),
				Exprs: []Expr{LoadMeta(L4Proto, R0), Compare(Eq, R0, string([]byte{byte(r.IntN(2))})), Count},
			}
			if s := p.Set("plain"); s != nil && r.IntN(2) == 0 {
				rule.Exprs = append(IPv4.Match(), IPv4.DstAddr(R0), DstPort(R1), InSet("plain", R0))
			}
			c.Rules = append(c.Rules, rule)
		}
	}

	return p
}

func randomElement(r *rand.Rand, p *Plan, s *Set) Element {
	field := func(ts []Type) string {
		var b Bytes
		for _, t := range ts {
			one := make([]byte, alignedLen(typeInfos[t].len))
			one[typeInfos[t].len-1] = byte(r.IntN(20))
			if t == TypePort || t == TypeProto || t == TypeIPv6 {
				one[0] = byte(r.IntN(3)) * 255 / 2
			}
			b = append(b, one...)
		}

		return string(b)
	}

	e := Element{Key: field(s.Key)}
	if s.Interval && r.IntN(2) == 0 {
		e.End = field(s.Key)
		if e.End <= e.Key || len(s.Key) > 1 && e.End[4:] < e.Key[4:] {
			e.End = ""
		}
	}

	if s.isVerdictMap() {
		e.Verdict = []*Verdict{Accept, Drop, Return}[r.IntN(3)]
		for i := range p.Chains {
			if !p.Chains[i].isBase() && r.IntN(3) == 0 {
				e.Verdict = Goto(p.Chains[i].Name)
			}
		}
	} else if s.Data != nil {
		e.Data = field(s.Data)
	} else if s.Limits {
		e.Data = U32(1 + uint32(r.IntN(5)))
	}

	if s.Timeouts && r.IntN(2) == 0 {
		e.Timeout = 3600e9
	}

	return e
}

// SortElements agrees with compareElements, even if keys share a prefix or one is a prefix of another.
func TestSortElements(t *testing.T) {
	r := rand.New(rand.NewPCG(1, 2))
	for range 200 {
		es := make([]Element, r.IntN(50))
		for i := range es {
			key := make([]byte, 6+r.IntN(5))
			for k := range key {
				key[k] = byte(r.IntN(2) * 255)
			}
			es[i].Key = string(key)
		}

		want := slices.SortedFunc(slices.Values(es), compareElements)
		SortElements(es)
		if !slices.EqualFunc(es, want, func(a, b Element) bool { return compareElements(a, b) == 0 }) {
			t.Fatalf("%+v, want %+v", es, want)
		}
	}
}
