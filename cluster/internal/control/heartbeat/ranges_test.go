package heartbeat

import (
	"errors"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/internal/base/ipam"
	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/internal/base/timing"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest"
	"github.com/clusterparts/clusterparts/raftstore/table"
)

const (
	dualPods     = "10.244.0.0/16 fd00:244::/104"
	dualServices = "10.96.0.0/16 fd00:96::/112"
)

// rangesSite is a store in which servers register with ranges.
type rangesSite struct {
	*testing.T
	store *raftstore.Store
}

func runRangesSite(t *testing.T, test func(rangesSite)) {
	synctest.Test(t, func(t *testing.T) { test(rangesSite{t, raftstoretest.New(t, 1).Leader()}) })
}

func parseRanges(text string) (ranges []netip.Prefix) {
	for word := range strings.FieldsSeq(text) {
		ranges = append(ranges, netip.MustParsePrefix(word))
	}
	return ranges
}

func (s rangesSite) newRow(node, pods, services string) *Row {
	settings := schema.Agreed{Version: schema.Version, Mode: string(state.Namespaces), NodeBits: 8}
	settings.Pods, settings.Services = parseRanges(pods), parseRanges(services)
	return &Row{Store: s.store, Node: node, Timings: timing.For(time.Minute), Settings: settings, Pods: settings.Pods}
}

func (s rangesSite) start(node, pods, services string) []netip.Prefix {
	s.Helper()
	session, err := s.newRow(node, pods, services).Register(s.Context(), Registration{RunsPods: true})
	if err != nil {
		s.Fatal(err)
	}
	return session.Prefixes
}

func (s rangesSite) expectRefusal(node, pods, services, want string) {
	s.Helper()
	_, err := s.newRow(node, pods, services).Register(s.Context(), Registration{RunsPods: true})
	if !errors.As(err, new(*clusterparts.FieldError)) || !strings.Contains(err.Error(), want) {
		s.Fatalf("got %v; want a refusal with %q", err, want)
	}
}

func (s rangesSite) update(change func(*raftstore.Tx) error) {
	s.Helper()
	if _, err := s.store.Update(s.Context(), change); err != nil {
		s.Fatal(err)
	}
}

func (s rangesSite) putPod(phase workload.Phase, prefixes []netip.Prefix) {
	pod := workload.Pod{Namespace: "default", Name: "web", Status: workload.PodStatus{Phase: phase}}
	for _, prefix := range prefixes {
		pod.Status.Addrs = append(pod.Status.Addrs, prefix.Addr().Next().Next())
	}

	rows := table.New[workload.Pod](s.store, schema.Pods)
	s.update(func(tx *raftstore.Tx) error { return rows.PutTx(tx, pod.Key(), pod) })
}

func (s rangesSite) putService(key, ranges string) {
	s.update(func(tx *raftstore.Tx) error {
		service := clusterparts.Service{
			FamilyPolicy: clusterparts.PreferDualStack,
			Ports:        []clusterparts.ServicePort{{Port: 53}},
		}
		if err := ipam.AdmitService(parseRanges(ranges))(tx, key, nil, &service); err != nil {
			return err
		}
		return table.New[clusterparts.Service](s.store, schema.Services).PutTx(tx, key, service)
	})
}

func (s rangesSite) expectClaims(ranges string, want int) {
	s.Helper()
	s.update(func(tx *raftstore.Tx) error {
		if claims := ipam.FindStranded(tx, parseRanges(ranges), nil); len(claims) != want {
			s.Errorf("%s has the claims %v; want %d", ranges, claims, want)
		}
		return nil
	})
}

func TestRangeIsTakenBackOnceNoPodUsesIt(t *testing.T) {
	for _, pods := range []string{"10.244.0.0/16", "fd00:244::/104", "10.245.0.0/16 fd00:244::/104"} {
		runRangesSite(t, func(s rangesSite) {
			s.start("a", dualPods, dualServices)
			held := s.start("b", dualPods, dualServices)
			s.expectRefusal("new", pods, dualServices, "a new server needs the same")

			s.putPod(workload.Running, held)
			s.expectRefusal("a", pods, dualServices, "default/web")

			s.putPod(workload.Succeeded, held)
			s.start("a", pods, dualServices)
			s.expectClaims(dualPods, 3)
			s.start("b", pods, dualServices)
			s.expectClaims(dualPods, 2)
		})
	}
}

func TestRangeShrinksAroundItsPods(t *testing.T) {
	runRangesSite(t, func(s rangesSite) {
		held := s.start("a", "10.244.0.0/16", dualServices)
		s.start("b", "10.244.0.0/16", dualServices)
		s.putPod(workload.Running, held)

		if got := s.start("a", held[0].String(), dualServices); !slices.Equal(got, held) {
			s.Errorf("the node has %v; want %v", got, held)
		}
	})
}

func TestPrefixStaysWhileItsNodeMayUseIt(t *testing.T) {
	runRangesSite(t, func(s rangesSite) {
		const pods = "10.245.0.0/16"
		s.start("a", dualPods, dualServices)
		held := s.start("b", dualPods, dualServices)
		s.start("a", pods, dualServices)

		// A worker is not refused, and gets its prefixes by its server's ranges.
		expectHeld := func(rejoins bool) {
			s.update(func(tx *raftstore.Tx) error {
				got, err := s.newRow("b", pods, dualServices).choosePrefixesTx(tx, held, rejoins)
				if !slices.Equal(got, held) {
					s.Errorf("rejoins is %v: the node has %v; want %v", rejoins, got, held)
				}
				return err
			})
		}

		expectHeld(true)
		s.putPod(workload.Starting, held)
		expectHeld(false)
		s.expectRefusal("b", pods, dualServices, "default/web")
	})
}

func TestOwnServicesFollowTheirRanges(t *testing.T) {
	runRangesSite(t, func(s rangesSite) {
		held := s.start("a", dualPods, dualServices)
		s.putService(schema.DNSService, dualServices)
		s.putPod(workload.Running, held)

		s.start("a", dualPods, "10.96.0.0/16")
		s.expectClaims(dualServices, 1)
		s.expectRefusal("a", dualPods, "10.97.0.0/16", "while any pod runs, such as default/web")

		s.putPod(workload.Failed, held)
		s.start("a", dualPods, "10.97.0.0/16")
		s.expectClaims(dualServices, 0)
		s.expectClaims("10.97.0.0/16", 1)

		s.putService("default/shop", "10.97.0.0/16")
		s.expectRefusal("a", dualPods, "10.96.0.0/16", "default/shop")
	})
}
