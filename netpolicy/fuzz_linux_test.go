package netpolicy

import (
	"strings"
	"testing"

	"github.com/clusterparts/clusterparts/internal/nft"
	"github.com/clusterparts/clusterparts/internal/testing/nstest"
)

// For any manifests that decode, the kernel accepts the plan and its table then matches the plan.
func FuzzKernelLoads(f *testing.F) {
	for _, c := range ruleTable {
		f.Add(manifestOf(`"name":"p"`, c.spec))
	}

	for _, c := range clusterTable {
		f.Add(c.doc)
	}

	conn, err := nft.Open(nft.Config{NetNS: nstest.NewWithNetfilter(f).Host("node").Path(), Table: nft.PolicyTable})
	if err != nil {
		f.Fatal(err)
	}
	f.Cleanup(func() { conn.Close() })

	f.Fuzz(func(t *testing.T, doc string) {
		o, _ := Decode(strings.NewReader(doc))
		p, err := New(tableWorld(), o)
		if err != nil || p.Len() == 0 {
			return // duplicate names, or nothing to load
		}

		plan := compileForKernel(p, Target{LogDenied: true})
		if _, err := conn.Sync(t.Context(), plan); err != nil {
			t.Fatalf("%v\n%s", err, plan)
		}

		have, err := conn.Read(t.Context())
		if err != nil {
			t.Fatal(err)
		}

		if d := nft.Diff(have, plan); !d.Empty() {
			t.Fatalf("the kernel has something else:\n%s", d)
		}
	})
}
