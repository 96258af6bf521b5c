package service_test

import (
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"net/netip"
	"os"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/testing/oracletest"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/service"
)

// kubeWorld is a line of what "kube worlds" of bench/peers prints.
type kubeWorld struct {
	Seed   uint64
	Max    int // endpoints per slice
	Writes float64
	Steps  []struct {
		Set    []json.RawMessage
		Delete string
		Slices map[string]map[string][]string // by service, then by address type, ports and labels
		// By node, service, port and address type: to the VIP, from outside, from inside.
		Uses map[string][]string
	}
}

// TestAsKube takes 500 random worlds through their changes, and compares after each with what k8s.io/endpointslice
// v0.37.0 and kube-proxy of Kubernetes 1.37.0 made of them:
//
//	bench/peers/build kube && bench/.peers/kube worlds 500 1 | gzip -9n >service/testdata/kube-1.37.0.jsonl.gz
//
// The nightly run makes fresh ones, in the file that CLUSTERPARTS_KUBE names. The package's comment says where we
// differ.
func TestAsKube(t *testing.T) {
	scale.Gate(t)

	worlds, services, uses, wrong := 0, 0, 0, 0
	var ours, theirs float64
	oneIn := scale.ForRace(1, 10)
	for k := range kubeWorlds(t, scale.RaceSample(t, oneIn)) {
		worlds++
		fail := func(step int, format string, args ...any) {
			wrong++
			if wrong <= 20 {
				t.Errorf("seed %d step %d: "+format, append([]any{k.Seed, step}, args...)...)
			}
		}

		tracker, err := service.NewTracker(service.TrackerConfig{MaxPerSlice: k.Max, NeedNode: true})
		if err != nil {
			t.Fatal(err)
		}

		want, zones, began := map[string]map[string][]string{}, map[string]string{}, uint64(0)
		for i, s := range k.Steps {
			for _, o := range s.Set {
				if err := set(tracker, o, zones); err != nil {
					fail(i, "%v", err)
				}
			}

			if kind, key, _ := strings.Cut(s.Delete, " "); kind == "Pod" {
				err = tracker.DeletePod(key)
			} else if kind == "Node" {
				delete(zones, key)
				err = tracker.DeleteNode(key)
			}

			if err != nil {
				fail(i, "%v", err)
			}

			if i == 0 {
				if err := tracker.Sync(0); err != nil {
					t.Fatal(err)
				}
				began = tracker.Stats().SliceWrites
			}

			maps.Copy(want, s.Slices)
			all, err := clusterparts.Collect(t.Context(), tracker.Watch)
			if err != nil {
				t.Fatal(err)
			}

			for key, v := range all {
				services++
				if got, want := groups(v), withoutEmpty(want[key]); !reflect.DeepEqual(got, want) {
					fail(i, "%s has\n%v, in Kubernetes\n%v", key, got, want)
				}
			}

			for at, want := range s.Uses {
				uses++
				f := strings.Fields(at)
				got := use(all[f[1]], f[2], f[3] == "IPv6", f[0], zones[f[0]])[:len(want)]
				if !slices.Equal(got, want) {
					fail(i, "%s: %q, in Kubernetes %q", at, got, want)
				}
			}
		}

		ours, theirs = ours+float64(tracker.Stats().SliceWrites-began), theirs+k.Writes
	}

	t.Logf("%d worlds, %d services, %d choices, %d differ", worlds, services, uses, wrong)
	t.Logf("%.0f slices written, in Kubernetes %.1f", ours, theirs)
	if worlds < 500/oneIn || uses < 5000/oneIn {
		t.Error("there are too few")
	}
	if os.Getenv("CLUSTERPARTS_KUBE") != "" {
		theirs *= 1.01 // endpoints are packed arbitrarily, so write counts vary slightly
	}

	if ours > theirs && oneIn == 1 { // it holds for the sum, not for each sample
		t.Error("more slices are written than in Kubernetes")
	}
}

func kubeWorlds(t *testing.T, isSampled func(index int) bool) func(func(kubeWorld) bool) {
	file := cmp.Or(os.Getenv("CLUSTERPARTS_KUBE"), "testdata/kube-1.37.0.jsonl.gz")
	return oracletest.Sample[kubeWorld](t, file, isSampled)
}

func set(t *service.Tracker, manifest []byte, zones map[string]string) error {
	var kind struct{ Kind string }
	if err := json.Unmarshal(manifest, &kind); err != nil {
		return err
	}

	switch kind.Kind {
	case "Service":
		return decoded(manifest, t.SetService)
	case "Pod":
		return decoded(manifest, t.SetPod)
	case "EndpointSlice":
		return decoded(manifest, t.SetSlice)
	case "Node":
		return decoded(manifest, func(n clusterparts.Node) error {
			zones[n.Name] = n.Zone()
			return t.SetNode(n)
		})
	}

	return fmt.Errorf("kind %q", kind.Kind)
}

func decoded[T any](manifest []byte, set func(T) error) error {
	var v T
	if err := json.Unmarshal(manifest, &v); err != nil {
		return err
	}
	return set(v)
}

// groups returns a service's slices in the format of "kube worlds".
func groups(s clusterparts.Service) map[string][]string {
	all := map[string][]string{}
	for _, sl := range s.Slices {
		if sl.ManagedBy != service.ManagedBy {
			continue
		}

		group := "IPv4: "
		if sl.IPv6 {
			group = "IPv6: "
		}

		var ports []string
		for _, p := range sl.Ports {
			ports = append(ports, strings.TrimSpace(fmt.Sprintf("%s %s %d %s",
				p.Name, p.Protocol, p.Port, p.AppProtocol)))
		}

		slices.Sort(ports)
		group += strings.Join(ports, ", ")
		for _, l := range slices.Sorted(maps.Keys(sl.Labels)) {
			group += "; " + l + "=" + sl.Labels[l]
		}

		endpoints := append([]string{}, all[group]...)
		for i := range sl.Endpoints {
			endpoints = append(endpoints, text(&sl.Endpoints[i]))
		}

		slices.Sort(endpoints)
		all[group] = endpoints
	}

	return all
}

func text(e *clusterparts.Endpoint) string {
	t := []string{e.Addr.String(), "of " + e.Pod}
	say := func(is bool, what ...string) {
		if is {
			t = append(t, strings.Join(what, ""))
		}
	}

	say(e.Node != "", "on ", e.Node)
	say(e.Zone != "", "in ", e.Zone)
	say(e.Hostname != "", "called ", e.Hostname)
	say(e.Ready, "ready")
	say(e.Serving, "serving")
	say(e.Terminating, "terminating")

	for _, n := range e.ForNodes {
		say(true, "for node ", n)
	}

	for _, z := range e.ForZones {
		say(true, "for zone ", z)
	}

	return strings.Join(t, ", ")
}

// withoutEmpty leaves out groups without endpoints beside others of their address type: Kubernetes keeps a placeholder
// that was there before the others, where a pod has none of the service's ports.
func withoutEmpty(all map[string][]string) map[string][]string {
	left := map[string][]string{}
	for group, endpoints := range all {
		full := false
		for other, es := range all {
			full = full || other[:4] == group[:4] && len(es) > 0
		}
		if len(endpoints) > 0 || !full {
			left[group] = endpoints
		}
	}

	return left
}

func use(s clusterparts.Service, port string, ipv6 bool, node, zone string) (to []string) {
	for _, from := range []clusterparts.Origin{clusterparts.ToVIP, clusterparts.FromOutside, clusterparts.FromInside} {
		targets, none := s.For(port, ipv6, node, zone, from)
		var at []string
		for _, t := range targets {
			at = append(at, netip.AddrPortFrom(t.Addr, t.Port).String())
		}

		slices.Sort(at)
		if len(at) == 0 {
			at = []string{strings.ToLower(none.String())}
		}

		to = append(to, strings.Join(at, " "))
	}

	return to
}
