package clusterparts_test

import (
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	cp "github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

func TestParseSelector(t *testing.T) {
	for in, want := range map[string]string{
		"":                               "",
		"  ":                             "",
		"app=web":                        "app=web",
		"app==web":                       "app=web",
		" app = web ":                    "app=web",
		"app!=web":                       "app!=web",
		"app=web,tier in (b,a),!canary":  "app=web,!canary,tier in (a,b)",
		"tier notin (a , b,a)":           "tier notin (a,b)",
		"tier in(a)":                     "tier=a",
		"tier in ()":                     "tier=",
		"tier in (,)":                    "tier=",
		"tier in (,a)":                   "tier in (,a)",
		"tier in (a,)":                   "tier in (,a)",
		"tier in (a,,b)":                 "tier in (,a,b)",
		"tier=,x":                        "tier=,x",
		"tier!=":                         "tier!=",
		"! canary":                       "!canary",
		"in in (in,notin)":               "in in (in,notin)",
		"notin":                          "notin",
		"a=in":                           "a=in",
		"example.com/app=web":            "example.com/app=web",
		"a,a":                            "a",
		"a=1,a=2":                        "a=1,a=2",
		"a=" + strings.Repeat("x", 63):   "a=" + strings.Repeat("x", 63),
		strings.Repeat("x", 63) + ",a":   "a," + strings.Repeat("x", 63),
		"a.b/" + strings.Repeat("x", 63): "a.b/" + strings.Repeat("x", 63),
	} {
		s, err := cp.ParseSelector(in)
		if err != nil {
			t.Errorf("%q: %v", in, err)
			continue
		}

		if s.String() != want {
			t.Errorf("%q reads as %q, want %q", in, s, want)
		}

		if again, err := cp.ParseSelector(s.String()); err != nil || !again.Equal(s) {
			t.Errorf("%q written as %q reads as %v, %v", in, s, again, err)
		}
	}
}

func TestParseSelectorRefuses(t *testing.T) {
	for in, want := range map[string]string{
		",":          `expected a key, not ",", at byte 0`,
		"a,":         `expected a key, but it ends, at byte 2`,
		"a,,b":       `expected a key, not ",", at byte 2`,
		"a b":        `expected =, ==, !=, in, notin or ',', not "b", at byte 2`,
		"a>1":        `expected =, ==, !=, in, notin or ',', not ">", at byte 1`,
		"a===b":      `expected ',' or the end, not "=", at byte 3`,
		"a=!b":       `expected ',' or the end, not "!", at byte 2`,
		"a=b c":      `expected ',' or the end, not "c", at byte 4`,
		"a in":       `expected '(', but it ends, at byte 4`,
		"a in b":     `expected '(', not "b", at byte 5`,
		"a in (b":    `expected ',' or ')', but it ends, at byte 7`,
		"a in (b c)": `expected ',' or ')', not "c", at byte 8`,
		"a in ((b))": `expected ',' or ')', not "(", at byte 6`,
		"a in (b))":  `expected ',' or the end, not ")", at byte 8`,
		"!":          `expected a key, but it ends, at byte 1`,
		"!!a":        `expected a key, not "!", at byte 1`,
		"!a in (b)":  `expected ',' or the end, not "in", at byte 3`,
		"!a=b":       `expected ',' or the end, not "=", at byte 2`,
		"=b":         `expected a key, not "=", at byte 0`,
		"-a=b":       `-a.key: "-a": name must consist of letters, digits, '-', '_' and '.', and start and end with a letter or digit`,
		"a=b/c":      `a.values[0]: "b/c": must be empty or consist of letters, digits, '-', '_' and '.', and start and end with a letter or digit`,
		"a/b/c":      `a/b/c.key: "a/b/c": name must consist of letters, digits, '-', '_' and '.', and start and end with a letter or digit`,
		"A.B/c":      `A.B/c.key: "A.B/c": prefix must consist of lower case letters, digits, '-' and '.', and each part between dots start and end with a letter or digit`,
		"/c":         `/c.key: "/c": prefix must consist of lower case letters, digits, '-' and '.', and each part between dots start and end with a letter or digit`,
		"a=\x00":     `a.values[0]: "\x00": must be empty or consist of letters, digits, '-', '_' and '.', and start and end with a letter or digit`,
		"a=ü":        `a.values[0]: "ü": must be empty or consist of letters, digits, '-', '_' and '.', and start and end with a letter or digit`,
	} {
		s, err := cp.ParseSelector(in)
		if err == nil {
			t.Errorf("%q reads as %q", in, s)
			continue
		}

		if got, want := err.Error(), fmt.Sprintf("Selector %q: %s", in, want); got != want {
			t.Errorf("%q:\ngot  %s\nwant %s", in, got, want)
		}
		if fe := (*cp.FieldError)(nil); !errors.As(err, &fe) {
			t.Errorf("%q: %T is no FieldError", in, err)
		}
	}

	long := strings.Repeat("x", 64)
	for _, in := range []string{long, "a=" + long, "a in (" + long + ")", strings.Repeat("x", 254) + "/a"} {
		if _, err := cp.ParseSelector(in); err == nil || !strings.Contains(err.Error(), "no more than") {
			t.Errorf("%.20q…: %v", in, err)
		}
	}

	_, err := cp.ParseSelector("-a=b,c=-")
	joined, ok := err.(interface{ Unwrap() []error })
	if !ok || len(joined.Unwrap()) != 2 { //nolint:errorlint // the test checks the error's structure
		t.Errorf("two faults come as %v", err)
	}
}

func TestSelectorMatches(t *testing.T) {
	var none *cp.Selector
	if none.Matches(nil) || none.Matches(cp.Labels{"a": "b"}) || none.Empty() || none.String() != "<none>" ||
		none.Requirements() != nil {
		t.Error("a nil selector must match nothing")
	}

	all, err := cp.NewSelector(nil)
	if err != nil || !all.Matches(nil) || !all.Matches(cp.Labels{"a": "b"}) || !all.Empty() {
		t.Error("an empty selector must match everything")
	}
	if all.Equal(none) || none.Equal(all) || !none.Equal(nil) || !all.Equal(&cp.Selector{}) {
		t.Error("Equal takes nothing for everything")
	}

	for _, c := range []struct {
		sel   string
		match []cp.Labels
		not   []cp.Labels
	}{
		{"a", []cp.Labels{{"a": ""}, {"a": "x"}}, []cp.Labels{nil, {"b": ""}}},
		{"!a", []cp.Labels{nil, {"b": ""}}, []cp.Labels{{"a": ""}}},
		{"a=", []cp.Labels{{"a": ""}}, []cp.Labels{nil, {"a": "x"}}},
		{"a!=", []cp.Labels{nil, {"a": "x"}}, []cp.Labels{{"a": ""}}},
		{"a!=x", []cp.Labels{nil, {"a": ""}}, []cp.Labels{{"a": "x"}}},
		{"a in (x,y)", []cp.Labels{{"a": "x"}, {"a": "y", "b": ""}}, []cp.Labels{nil, {"a": "z"}, {"a": ""}}},
		{"a notin (x,y)", []cp.Labels{nil, {"a": "z"}}, []cp.Labels{{"a": "x"}}},
		{"a=1,a=2", nil, []cp.Labels{{"a": "1"}, {"a": "2"}}},
	} {
		s, err := cp.ParseSelector(c.sel)
		if err != nil {
			t.Fatal(err)
		}

		for _, l := range c.match {
			if !s.Matches(l) {
				t.Errorf("%q does not match %v", c.sel, l)
			}
		}

		for _, l := range c.not {
			if s.Matches(l) {
				t.Errorf("%q matches %v", c.sel, l)
			}
		}
	}
}

// referenceMatches is a naive implementation that follows the API documentation.
func referenceMatches(match cp.Labels, exprs []cp.Requirement, l cp.Labels) bool {
	for k, v := range match {
		if got, ok := l[k]; !ok || got != v {
			return false
		}
	}

	for _, r := range exprs {
		got, ok := l[r.Key]
		found := false
		for _, v := range r.Values {
			if ok && v == got {
				found = true
			}
		}

		if r.Operator == cp.OpIn && !found || r.Operator == cp.OpNotIn && found ||
			r.Operator == cp.OpExists && !ok || r.Operator == cp.OpDoesNotExist && ok {
			return false
		}
	}

	return true
}

func randomSelector(rnd *rand.Rand) (cp.Labels, []cp.Requirement) {
	value := func() string { return []string{"", "x", "y", "z", "w"}[rnd.IntN(5)] }
	key := func() string { return []string{"a", "b", "c", "example.com/d"}[rnd.IntN(4)] }
	match := cp.Labels{}
	for range rnd.IntN(3) {
		match[key()] = value()
	}

	var exprs []cp.Requirement
	for range rnd.IntN(4) {
		r := cp.Requirement{
			Key:      key(),
			Operator: []cp.Operator{cp.OpIn, cp.OpNotIn, cp.OpExists, cp.OpDoesNotExist}[rnd.IntN(4)],
		}
		if r.Operator == cp.OpIn || r.Operator == cp.OpNotIn {
			for range 1 + rnd.IntN(12) {
				r.Values = append(r.Values, value()+[]string{"", "1", "2"}[rnd.IntN(3)])
			}
		}

		exprs = append(exprs, r)
	}

	return match, exprs
}

// A selector agrees with the reference, and survives a round trip through String and JSON.
func TestSelectorAgainstReference(t *testing.T) {
	matched := 0
	for seed := range scale.Seeds(t, 20000) {
		rnd := rand.New(rand.NewPCG(seed, 0))
		match, exprs := randomSelector(rnd)

		s, err := cp.NewSelector(match, exprs...)
		if err != nil {
			t.Fatal(err)
		}

		l := cp.Labels{}
		for range rnd.IntN(5) {
			m, _ := randomSelector(rnd)
			maps.Copy(l, m)
		}

		if got, want := s.Matches(l), referenceMatches(match, exprs, l); got != want {
			t.Fatalf("%v %v on %v: %v, want %v", match, exprs, l, got, want)
		} else if got {
			matched++
		}

		parsed, err := cp.ParseSelector(s.String())
		if err != nil || !parsed.Equal(s) {
			t.Fatalf("%q reads as %v, %v", s, parsed, err)
		}

		data, err := json.Marshal(s)
		if err != nil {
			t.Fatal(err)
		}

		var back cp.Selector
		if err := json.Unmarshal(data, &back); err != nil || !back.Equal(s) {
			t.Fatalf("%s reads as %v, %v", data, &back, err)
		}

		rnd.Shuffle(len(exprs), func(i, j int) { exprs[i], exprs[j] = exprs[j], exprs[i] })
		if again, err := cp.NewSelector(match, exprs...); err != nil || !again.Equal(s) ||
			again.String() != s.String() {
			t.Fatalf("order of %v matters", exprs)
		}
	}

	if matched < min(100, scale.N(1000)) {
		t.Errorf("only %d matched", matched)
	}
}

func TestSelectorDoesNotAllocate(t *testing.T) {
	s, err := cp.ParseSelector("app=web,tier in (a,b,c,d,e,f,g,h,i,j),!canary,x!=y,z")
	if err != nil {
		t.Fatal(err)
	}

	l := cp.Labels{"app": "web", "tier": "j", "z": ""}
	if n := testing.AllocsPerRun(100, func() {
		if !s.Matches(l) {
			t.Error("no match")
		}
	}); n != 0 {
		t.Errorf("%v allocations a match", n)
	}
}

func TestSelectorIsImmutable(t *testing.T) {
	values := []string{"x", "y"}
	s, err := cp.NewSelector(nil, cp.Requirement{Key: "a", Operator: cp.OpIn, Values: values})
	if err != nil {
		t.Fatal(err)
	}

	values[0] = "changed"
	s.Requirements()[0].Values[0] = "changed"
	if s.String() != "a in (x,y)" {
		t.Errorf("the selector became %q", s)
	}
}

func TestSelectorJSON(t *testing.T) {
	for in, want := range map[string]string{
		`{}`: `{}`,
		`{"matchLabels":{"app":"web","tier":"a"}}`: `{"matchLabels":{"app":"web","tier":"a"}}`,
		`{"matchLabels":null,"matchExpressions":[{"key":"a","operator":"Exists"},{"key":"a","operator":"NotIn","values":["y","x","y"]}]}`: `{"matchExpressions":[{"key":"a","operator":"Exists"},{"key":"a","operator":"NotIn","values":["x","y"]}]}`,
		`{"matchLabels":{"a":"1"},"matchExpressions":[{"key":"a","operator":"In","values":["2"]}]}`:                                       `{"matchLabels":{"a":"1"},"matchExpressions":[{"key":"a","operator":"In","values":["2"]}]}`,
		`{"matchExpressions":[{"key":"a","operator":"In","values":["2"]}]}`:                                                               `{"matchLabels":{"a":"2"}}`,
	} {
		var s cp.Selector
		if err := json.Unmarshal([]byte(in), &s); err != nil {
			t.Errorf("%s: %v", in, err)
			continue
		}
		if got, err := json.Marshal(&s); err != nil || string(got) != want {
			t.Errorf("%s: written as %s, %v; want %s", in, got, err, want)
		}
	}

	var in struct{ S *cp.Selector }
	if err := json.Unmarshal([]byte(`{"S":null}`), &in); err != nil || in.S != nil {
		t.Errorf("null reads as %v, %v", in.S, err)
	}
	if out, err := json.Marshal(in); err != nil || string(out) != `{"S":null}` {
		t.Errorf("nil is written as %s, %v", out, err)
	}

	bad := `{"matchLabel":{},"matchLabels":{"-":"x","a":1},"matchExpressions":[{"key":"a","operator":"in","values":["x"]},
		{"key":"b","operator":"In"},{"key":"c","operator":"Exists","values":["x","-"]},{"Key":"d"}]}`
	var s cp.Selector

	err := json.Unmarshal([]byte(bad), &s)
	if err == nil {
		t.Fatal("bad selector taken")
	}

	var paths []string
	joined := err.(interface{ Unwrap() []error }) //nolint:errorlint // the test checks the error's structure
	for _, e := range joined.Unwrap() {
		fe := (*cp.FieldError)(nil)
		if !errors.As(e, &fe) {
			t.Fatalf("%T", e)
		}
		paths = append(paths, fe.Path)
	}

	slices.Sort(paths)
	if got, want := strings.Join(slices.Compact(paths),
		" "),
		"matchExpressions[0].operator matchExpressions[1].values matchExpressions[2].values matchExpressions[2].values[1] "+
			"matchExpressions[3].Key matchExpressions[3].key matchExpressions[3].operator matchLabel matchLabels matchLabels.a"; got != want {
		t.Errorf("got  %s\nwant %s", got, want)
	}
}

func TestLabelsValidate(t *testing.T) {
	good := cp.Labels{
		"app":                             "web",
		"example.com/Tier_1.b":            "",
		strings.Repeat("a.", 126) + "a/x": strings.Repeat("v", 63),
	}
	if err := good.Validate(); err != nil {
		t.Error(err)
	}

	for k, v := range map[string]string{
		"":    "",
		"a b": "",
		"a":   "b c",
		"-a":  "",
		"a/":  "",
		"/a":  "",
		"A/b": "",
		"b":   strings.Repeat("v", 64),
	} {
		if err := (cp.Labels{k: v}).Validate(); err == nil {
			t.Errorf("%q=%q is valid", k, v)
		}
	}

	err := cp.Labels{"a b": "-", "c": "-"}.Validate()
	if err == nil || strings.Count(err.Error(), "\n") != 2 {
		t.Errorf("three faults read %v", err)
	}
}

func FuzzParseSelector(f *testing.F) {
	for _, s := range []string{
		"", "app=web,tier in (a,b),!canary", "a!=,b notin (,x)", "in in (in)", "a==b", "!a,", "a in (", "x/y/z=1",
		"a=\x00", "ü",
	} {
		f.Add(s, "a", "b")
	}

	f.Fuzz(func(t *testing.T, in, key, value string) {
		s, err := cp.ParseSelector(in)
		if err != nil {
			if fe := (*cp.FieldError)(nil); !errors.As(err, &fe) {
				t.Fatalf("%T", err)
			}
			return
		}

		again, err := cp.ParseSelector(s.String())
		if err != nil || !again.Equal(s) {
			t.Fatalf("%q written as %q reads as %v, %v", in, s, again, err)
		}

		l := cp.Labels{key: value, "a": "b"}
		if got, want := s.Matches(l), referenceMatches(nil, s.Requirements(), l); got != want {
			t.Fatalf("%q on %v: %v, want %v", s, l, got, want)
		}
	})
}

func FuzzSelectorJSON(f *testing.F) {
	f.Add(
		[]byte(`{"matchLabels":{"a":"1"},"matchExpressions":[{"key":"a","operator":"In","values":["2","1"]},{"key":"b","operator":"Exists"}]}`),
	)
	f.Add([]byte(`{"matchLabels":{"a":"1","a":"2"}}`))
	f.Add([]byte(`null`))

	f.Fuzz(func(t *testing.T, in []byte) {
		var s cp.Selector
		if s.UnmarshalJSON(in) != nil {
			return
		}

		out, err := json.Marshal(&s)
		if err != nil {
			t.Fatal(err)
		}

		var again cp.Selector
		if err := json.Unmarshal(out, &again); err != nil || !again.Equal(&s) {
			t.Fatalf("%s written as %s reads as %v, %v", in, out, &again, err)
		}
	})
}

func BenchmarkSelectorMatches(b *testing.B) {
	s, err := cp.ParseSelector("app=web,tier in (a,b),!canary")
	if err != nil {
		b.Fatal(err)
	}

	l := cp.Labels{"app": "web", "tier": "b", "pod-template-hash": "6d4cf56db6"}
	b.ReportAllocs()
	for b.Loop() {
		if !s.Matches(l) {
			b.Fatal("no match")
		}
	}
}
