package integration_test

import (
	"encoding/json"
	"errors"
	"net/netip"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/validation"
	"github.com/clusterparts/clusterparts/netpolicy"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest"
	"github.com/clusterparts/clusterparts/raftstore/table"
)

// undecodableCase is a stored policy, and whether the pod shop/db may be reached and may connect under it.
type undecodableCase struct {
	row     string
	in, out bool
}

func TestNetworkPolicyThatDoesNotDecodeFailsClosed(t *testing.T) {
	const meta, db = `"metadata":{"namespace":"shop","name":"p"}`, `"podSelector":{"matchLabels":{"app":"db"}}`
	checkUndecodable(t, (*netpolicy.Tracker).SetPolicy, []undecodableCase{
		{`{` + meta + `,"spec":{` + db + `,"ingress":[{"later":1}]}}`, false, true},
		{`{` + meta + `,"spec":{` + db + `,"egres":[]}}`, false, false},
		{`{` + meta + `,"spec":{` + db + `,"policyTypes":["Ingress","Egres"]}}`, false, false},
		{`{` + meta + `,"spec":{"podSelector":{"matchLabels":{"app":"none"}},"later":1}}`, true, true},
		{`{` + meta + `,"spec":{"podSelector":{"later":1}}}`, false, false},
		{`{"apiVersion":"networking.k8s.io/v2","kind":"NetworkPolicy",` + meta + `}`, false, false},
	})
}

func TestClusterPolicyThatDoesNotDecodeFailsClosed(t *testing.T) {
	const (
		head   = `{"metadata":{"name":"p"},"spec":{"priority":1,`
		db     = `"subject":{"pods":{"podSelector":{"matchLabels":{"app":"db"}}}},`
		accept = `{"action":"Accept","from":[{"namespaces":{}}]}`
		deny   = `{"action":"Deny","from":[{"namespaces":{}}]}`
		later  = `{"action":"Deny","from":[{"later":{}}]}`
	)

	checkUndecodable(t, (*netpolicy.Tracker).SetClusterPolicy, []undecodableCase{
		{head + db + `"tier":"Admin","ingress":[` + later + `]}}`, false, true},
		{head + db + `"tier":"Admin","ingress":[` + accept + `,` + later + `]}}`, true, true},
		{head + db + `"tier":"Admin","later":1,"ingress":[` + accept + `,` + deny + `]}}`, false, true},
		{head + db + `"tier":"Later","ingress":[` + deny + `]}}`, false, true},
		{head + db + `"tier":"Admin","ingress":{}}}`, false, true},
		{head + db + `"tier":"Admin","ingres":[` + deny + `]}}`, false, true},
		{head + db + `"tier":"Admin","rules":[` + deny + `]}}`, false, false},
		{`{"metadata":{"name":"p"},"spec":[]}`, false, false},
		{head + `"subject":{"later":{}},"tier":"Admin","ingress":[` + accept + `,` + deny + `]}}`, false, false},
		{`{"apiVersion":"policy.networking.k8s.io/v1","kind":"ClusterNetworkPolicy",` +
			head[1:] + db + `"tier":"Admin","ingress":[` + deny + `]}}`, false, true},
	})
}

func TestPolicyGetsNoStandInInAnotherNamespace(t *testing.T) {
	for _, namespace := range []string{`"namespace":5`, `"Namespace":"shop"`} {
		var policy netpolicy.NetworkPolicy
		err := json.Unmarshal([]byte(`{"metadata":{`+namespace+`,"name":"p"},"spec":{"podSelector":{}}}`), &policy)
		if err == nil || validation.UseStandIn(err, &policy) {
			t.Errorf("%s: %v, and the stand-in %s", namespace, err, policy.Key())
		}
	}
}

func TestStandInKeepsPublicDNSOnlyForItsOwnSubject(t *testing.T) {
	row, err := json.Marshal(netpolicy.ClusterPolicy{
		Name: "p", Tier: netpolicy.Admin, RestrictDNS: true, PublicDNS: true,
		Subject: netpolicy.ClusterPeer{Namespaces: new(clusterparts.Selector)},
	})
	if err != nil {
		t.Fatal(err)
	}

	for object, want := range map[string]bool{`"spec":{`: true, `"subject":{`: false} {
		var policy netpolicy.ClusterPolicy
		err := json.Unmarshal([]byte(strings.Replace(string(row), object, object+`"later":1,`, 1)), &policy)
		if !validation.UseStandIn(err, &policy) || !policy.RestrictDNS || policy.PublicDNS != want {
			t.Errorf("a new field in %s: %v, %+v", object, err, policy)
		}
	}
}

// checkUndecodable reads each row as a process does after a restart, when it knows no earlier version.
func checkUndecodable[T any](t *testing.T, set func(*netpolicy.Tracker, T) error, cases []undecodableCase) {
	synctest.Test(t, func(t *testing.T) {
		store := raftstoretest.New(t, 1).Any()
		for _, c := range cases {
			if _, err := store.Put(t.Context(), "/policies/p", []byte(c.row)); err != nil {
				t.Fatal(err)
			}

			for reader, policy := range readUndecodable[T](t, store) {
				tracker, web, db := trackWebAndDB(t)
				if err := set(tracker, policy); err == nil {
					t.Errorf("%s: the tracker does not report %s", reader, c.row)
				}

				in := tracker.Policies().Allowed(netpolicy.Flow{Src: web, Dst: db}).Allow
				out := tracker.Policies().Allowed(netpolicy.Flow{Src: db, Dst: web}).Allow
				if in != c.in || out != c.out {
					t.Errorf("%s: in: %v, out: %v under %s", reader, in, out, c.row)
				}
			}
		}
	})
}

// readUndecodable returns what each reader makes of the row p, and checks the calls that must fail.
func readUndecodable[T any](t *testing.T, store *raftstore.Store) map[string]T {
	ctx, policies := t.Context(), table.New[T](store, "/policies/")
	watched, watchErr := clusterparts.Collect(ctx, policies.Watch)
	pointers, pointerErr := clusterparts.Collect(ctx, table.New[*T](store, "/policies/").Watch)
	cache, cacheErr := table.OpenCache(ctx, policies)
	if err := errors.Join(watchErr, pointerErr, cacheErr); err != nil {
		t.Fatal(err)
	}
	defer cache.Close()

	cached, _ := cache.Get("p")
	read := map[string]T{"Watch": watched["p"], "Cache": cached.Value, "All": *new(T), "pointers": *new(T)}
	for row := range policies.All(ctx) {
		read["All"] = row.Value
	}
	if p := pointers["p"]; p != nil {
		read["pointers"] = *p
	}

	_, getErr := policies.Get(ctx, "p")
	_, updateErr := policies.Update(ctx, "p", func(*T) error { return nil })
	_, putErr := policies.Put(ctx, "p", cached.Value)
	if !errors.As(getErr, new(*table.DecodeError)) || !errors.As(updateErr, new(*table.DecodeError)) || putErr == nil {
		t.Errorf("Get: %v\nUpdate: %v\nPut: %v", getErr, updateErr, putErr)
	}
	if n := policies.Stats().Undecodable; n != 1 {
		t.Errorf("%d rows count as undecodable", n)
	}

	return read
}

func trackWebAndDB(t *testing.T) (tracker *netpolicy.Tracker, web, db netip.AddrPort) {
	web, db = netip.MustParseAddrPort("10.0.0.1:80"), netip.MustParseAddrPort("10.0.0.2:80")
	tracker, _ = netpolicy.NewTracker(netpolicy.TrackerConfig{})
	for name, at := range map[string]netip.AddrPort{"web": web, "db": db} {
		err := tracker.SetPod(clusterparts.Pod{
			Namespace: "shop", Name: name, Labels: clusterparts.Labels{"app": name}, Addrs: []netip.Addr{at.Addr()},
		})
		if err != nil {
			t.Fatal(err)
		}
	}

	return tracker, web, db
}
