package netpolicy

import (
	"bytes"
	"cmp"
	"encoding/json"
	"net/netip"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/testing/oracletest"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

// kubePolicies is a line of what "kube policies" of bench/peers prints.
type kubePolicies struct {
	Seed    uint64
	Objects []json.RawMessage
	Ends    []netip.Addr
	Ports   []struct {
		Protocol clusterparts.Protocol
		Port     uint16
	}
	// By source, destination and port: 1 where the egress side allows, and 2 more where the ingress side does.
	Answers string

	Manifest json.RawMessage
	Faults   []string // paths, or "!" and the field where Kubernetes stopped to decode
}

// TestAsKube compares with what Cyclonus' matcher (v0.5.6) says of all flows under 2,000 random sets of policies, and
// with the fields that Kubernetes 1.37.0 itself finds at fault in 2,000 random manifests, when it decodes strictly,
// fills in defaults and validates:
//
//	bench/peers/build kube && bench/.peers/kube policies 2000 1 | gzip -9n >netpolicy/testdata/kube-1.37.0.jsonl.gz
//
// The nightly run makes fresh ones, in the file that CLUSTERPARTS_KUBE names. The matcher's selectors have two faults,
// which the generator goes around: NotIn does not match where the key is absent, and a label that must be empty may be
// absent.
func TestAsKube(t *testing.T) {
	scale.Gate(t)

	oneIn := scale.ForRace(1, 10)
	sets, flows, refused, wrong := 0, 0, 0, 0
	for k := range kubeLines(t, scale.RaceSample(t, oneIn)) {
		sets++
		fail := func(format string, args ...any) {
			wrong++
			if wrong <= 20 {
				t.Errorf("seed %d: "+format, append([]any{k.Seed}, args...)...)
			}
		}

		p, err := New(k.world(t))
		if err != nil {
			t.Fatal(err)
		}

		for f, want := range k.flows() {
			flows++
			if d := p.Allowed(f); d.Egress.Allows() != (want&1 != 0) || d.Ingress.Allows() != (want&2 != 0) {
				fail("%v: egress %v, ingress %v; Cyclonus says %d", f, d.Egress, d.Ingress, want)
			}
		}

		if len(k.Faults) > 0 {
			refused++
		}

		if ours, theirs := k.faults(); !slices.Equal(ours, theirs) {
			fail("%s\nis at fault in %q, in Kubernetes in %q", k.Manifest, ours, theirs)
		}
	}

	t.Logf("%d sets of policies, %d flows, %d manifests at fault, %d differ", sets, flows, refused, wrong)
	if sets < 2000/oneIn || flows < 100*sets || refused < sets/3 {
		t.Error("there are too few")
	}
}

func (k kubePolicies) world(t *testing.T) (w World, all Objects) {
	for _, o := range k.Objects {
		var kind struct{ Kind string }
		err := json.Unmarshal(o, &kind)
		switch kind.Kind {
		case "Namespace":
			err = appendDecoded(&w.Namespaces, o)
		case "Pod":
			err = appendDecoded(&w.Pods, o)
		case kindNetworkPolicy:
			err = appendDecoded(&all.Policies, o)
		}

		if err != nil {
			t.Fatal(err)
		}
	}

	return w, all
}

func appendDecoded[T any](into *[]T, manifest []byte) error {
	var v T
	err := json.Unmarshal(manifest, &v)
	*into = append(*into, v)
	return err
}

// flows are those between two ends of one family, with their answers.
func (k kubePolicies) flows() func(func(Flow, byte) bool) {
	return func(yield func(Flow, byte) bool) {
		n := 0
		for _, src := range k.Ends {
			for _, dst := range k.Ends {
				if src.Is4() != dst.Is4() || src == dst {
					continue
				}

				for _, q := range k.Ports {
					f := Flow{
						Src:   netip.AddrPortFrom(src, 40000),
						Dst:   netip.AddrPortFrom(dst, q.Port),
						Proto: q.Protocol,
					}
					n++
					if !yield(f, k.Answers[n-1]-'0') {
						return
					}
				}
			}
		}
	}
}

// faults returns the invalid fields according to Decode and to Kubernetes, excluding intended differences.
func (k kubePolicies) faults() (ours, theirs []string) {
	o, err := Decode(bytes.NewReader(k.Manifest))
	if err == nil {
		err = o.Policies[0].Validate()
	}

	found := fieldErrors(err)
	for _, f := range found {
		ours = append(ours, f.Path)
		if len(k.Faults) > 0 && (f.Path == "apiVersion" || f.Path == "kind") {
			return nil, nil // there we stop; Kubernetes takes "Kind" for kind, and goes on
		}
	}

	if len(k.Faults) == 1 && k.Faults[0][0] == '!' {
		// There Kubernetes stopped; we go on, and name the item, or the label.
		if slices.ContainsFunc(ours, func(p string) bool {
			return isWithinPath(listIndexPattern.ReplaceAllString(p, ""), k.Faults[0][1:])
		}) {
			return nil, nil
		}
		return ours, k.Faults
	}

	compared := func(paths []string) (rest []string) {
		for _, p := range paths {
			if !slices.ContainsFunc(found, func(f *clusterparts.FieldError) bool { return isConsequenceOf(p, f) }) {
				rest = append(rest, p)
			}
		}
		slices.Sort(rest)
		return slices.Compact(rest)
	}

	return compared(ours), compared(k.Faults)
}

var listIndexPattern = regexp.MustCompile(`\[\d+\]`)

// isConsequenceOf reports whether an error at path may follow from f. Unlike Decode, Kubernetes validates the second of
// two duplicate fields, skips unknown fields and overlong lists of types, and compares a block's exceptions and a
// range's end with values that it has already rejected.
func isConsequenceOf(path string, f *clusterparts.FieldError) bool {
	whole, field := f.Path[:strings.LastIndex(f.Path, ".")+1], f.Path[strings.LastIndex(f.Path, ".")+1:]
	switch {
	case field == "cidr":
		return isWithinPath(path, whole+"except")
	case field == "port":
		return path == whole+"endPort"
	case field == "policyTypes", f.Reason == "duplicate field", strings.HasPrefix(f.Reason, "unknown field"):
		return path != f.Path && isWithinPath(path, f.Path)
	}

	return false
}

func kubeLines(t *testing.T, isSampled func(index int) bool) func(func(kubePolicies) bool) {
	file := cmp.Or(os.Getenv("CLUSTERPARTS_KUBE"), "testdata/kube-1.37.0.jsonl.gz")
	return oracletest.Sample[kubePolicies](t, file, isSampled)
}
