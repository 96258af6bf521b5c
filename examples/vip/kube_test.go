package main

import (
	"bytes"
	"compress/gzip"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

// TestChooseAsKube runs vip on the final state of each scenario that package service compares with Kubernetes. Loading
// that state at once must give the same result as the incremental changes.
func TestChooseAsKube(t *testing.T) {
	f, err := os.Open("../../service/testdata/kube-1.37.0.jsonl.gz")
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()

	in, err := gzip.NewReader(f)
	if err != nil {
		t.Fatal(err)
	}

	asked := 0
	lines, worlds := json.NewDecoder(in), min(500, scale.N(500))
	for range worlds {
		var world struct {
			Seed  uint64
			Steps []struct {
				Set    []json.RawMessage
				Delete string
				// By node, service, port and address type: to the VIP, from outside, from inside.
				Uses map[string][]string
			}
		}

		if err := lines.Decode(&world); errors.Is(err, io.EOF) {
			break
		} else if err != nil {
			t.Fatal(err)
		}

		objects, zones := map[string][]byte{}, map[string]string{}
		for _, s := range world.Steps {
			delete(objects, s.Delete)
			for _, o := range s.Set {
				var head struct {
					Kind     string
					Metadata struct{ Namespace, Name string }
				}
				if err := json.Unmarshal(o, &head); err != nil {
					t.Fatal(err)
				}

				key := strings.Replace(fmt.Sprint(head.Kind, " ", head.Metadata.Namespace, "/", head.Metadata.Name),
					" /", " ", 1)
				objects[key] = o
			}
		}

		var list [][]byte
		for key, o := range objects {
			list = append(list, o)
			var n clusterparts.Node
			if strings.HasPrefix(key, "Node ") && json.Unmarshal(o, &n) == nil {
				zones[n.Name] = n.Zone()
			}
		}

		if len(zones) == 0 { // pods then count regardless of their node
			continue
		}

		manifests := fmt.Sprintf(`{"apiVersion":"v1","kind":"List","items":[%s]}`, bytes.Join(list, []byte(",")))
		got := map[string][3]choice{}
		for _, node := range []string{"n0", "n2"} {
			status, out, errs := runVIP(t, manifests, "choose", "-node", node, "-zone", zones[node])
			if status != 0 || errs != "" {
				t.Fatalf("seed %d: %d %s", world.Seed, status, errs)
			}

			for l := range strings.Lines(out) {
				var u portChoices
				if err := json.Unmarshal([]byte(l), &u); err != nil {
					t.Fatal(err)
				}
				family := map[bool]string{false: "IPv4", true: "IPv6"}[u.IPv6]
				got[fmt.Sprint(node, " ", u.Service, " ", u.Port, " ", family)] = [3]choice{
					u.Cluster, u.Outside, u.Inside,
				}
			}
		}

		for at, want := range world.Steps[len(world.Steps)-1].Uses {
			asked++
			for i, w := range want {
				c := got[at][i]
				text := strings.Join(append(slices.Clone(c.Endpoints), strings.ToLower(c.None)), " ")
				if strings.TrimSpace(text) != w {
					t.Errorf("seed %d, %s: %q, in Kubernetes %q", world.Seed, at, text, w)
				}
			}
		}
	}

	if asked < 2*worlds {
		t.Errorf("asked %d times only", asked)
	}
}
