package service

import (
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"
	"reflect"
	"slices"
	"testing"

	"github.com/clusterparts/clusterparts"
)

// newTestAllocator has three node ports, and as many families as given, with IPv4 as the primary one.
func newTestAllocator(t *testing.T, families int) Allocator {
	ranges := []netip.Prefix{netip.MustParsePrefix("10.96.0.0/24"), netip.MustParsePrefix("fd96::/120")}
	pool, err := NewPool(PoolConfig{Prefixes: ranges[:families], Ports: [2]uint16{30000, 30002}})
	must(t, err)
	return Allocator{ClusterIPs: pool}
}

func decodeService(t *testing.T, name, annotations, spec string) (s clusterparts.Service) {
	t.Helper()
	must(t, json.Unmarshal(fmt.Appendf(nil, `{"metadata":{"name":%q,"annotations":{%s}},"spec":{%s}}`, name,
		annotations, spec), &s))
	return s
}

func rejectedPath(err error) string {
	if fe, ok := errors.AsType[*clusterparts.FieldError](err); ok {
		return fe.Path
	}
	return fmt.Sprint(err)
}

// commitAndDescribe returns the families and the numbers of claims taken and released, or the rejected field. The pool
// must then hold exactly the claims of the stored service.
func commitAndDescribe(t *testing.T, a Allocator, stored clusterparts.Service, x *Allocation, err error) string {
	t.Helper()
	outcome := rejectedPath(err)
	if err == nil {
		x.Commit()
		x.Rollback()
		stored, outcome = x.Service, fmt.Sprintf("%v +%d -%d", x.Service.Families, len(x.Taken), len(x.Released))
		must(t, stored.Validate())
	}

	if problems := a.ClusterIPs.Repair(ServiceClaims(stored)); len(problems) > 0 {
		t.Errorf("after %s: %v", outcome, problems)
	}

	return outcome
}

const (
	httpPort      = `"ports":[{"port":80}]`
	localBalancer = httpPort + `,"type":"LoadBalancer","externalTrafficPolicy":"Local"`
	preferDual    = httpPort + `,"ipFamilyPolicy":"PreferDualStack"`
)

func TestAllocatorCreate(t *testing.T) {
	for _, c := range []struct {
		families   int
		spec, want string
	}{
		{2, httpPort, "[IPv4] +1 -0"},
		{2, preferDual, "[IPv4 IPv6] +2 -0"},
		{2, preferDual + `,"clusterIP":"fd96::9"`, "[IPv6 IPv4] +2 -0"},
		{1, preferDual, "[IPv4] +1 -0"},
		{1, httpPort + `,"ipFamilyPolicy":"RequireDualStack"`, "spec.ipFamilyPolicy"},
		{1, httpPort + `,"ipFamilies":["IPv6"]`, "spec.ipFamilies[0]"},
		{1, httpPort + `,"clusterIP":"10.0.0.1"`, "spec.clusterIPs[0]"},
		{1, `"clusterIP":"None"`, "[IPv4 IPv6] +0 -0"},
		{2, `"clusterIP":"None","selector":{"a":"b"}`, "[IPv4] +0 -0"},
		{1, `"type":"ExternalName","externalName":"a"`, "[] +0 -0"},
		{1, `"type":"ExternalName","externalName":"a","ports":[{"port":80,"nodePort":30000}]`, "[] +0 -0"},
		{1, localBalancer, "[IPv4] +3 -0"},
		{1, localBalancer + `,"allocateLoadBalancerNodePorts":false`, "[IPv4] +2 -0"},
		{1, localBalancer + `,"healthCheckNodePort":80`, "spec.healthCheckNodePort"},
		{1, `"type":"NodePort","ports":[{"name":"a","port":53},{"name":"b","port":53,"protocol":"UDP"}]`, "[IPv4] +2 -0"},
		{1, `"type":"NodePort","ports":[{"name":"a","port":1},{"name":"b","port":2,"nodePort":30000},{"name":"c","port":3,"nodePort":30001}]`, "[IPv4] +4 -0"},
		{1, `"type":"NodePort","ports":[{"name":"a","port":1},{"name":"b","port":2},{"name":"c","port":3},{"name":"d","port":4}]`, "spec.ports[3].nodePort"},
	} {
		a := newTestAllocator(t, c.families)
		x, err := a.Create(decodeService(t, "web", "", c.spec))
		if got := commitAndDescribe(t, a, clusterparts.Service{}, x, err); got != c.want {
			t.Errorf("%s with %d families: %s, want %s (%v)", c.spec, c.families, got, c.want, err)
		}
	}
}

func TestAllocatorUpdate(t *testing.T) {
	type svc = clusterparts.Service
	const pinned = preferDual + `,"clusterIP":"10.96.0.10"`
	for name, c := range map[string]struct {
		spec string
		edit func(*svc)
		want string
	}{
		"same manifest":   {localBalancer, func(s *svc) { *s = decodeService(t, "web", "", localBalancer) }, "[IPv4] +0 -0"},
		"same clusterIP":  {pinned, func(s *svc) { *s = decodeService(t, "web", "", pinned) }, "[IPv4 IPv6] +0 -0"},
		"omitted policy":  {preferDual, func(s *svc) { s.FamilyPolicy, s.Families, s.VIPs = "", nil, nil }, "[IPv4 IPv6] +0 -0"},
		"to dual stack":   {httpPort, func(s *svc) { s.FamilyPolicy = clusterparts.RequireDualStack }, "[IPv4 IPv6] +1 -0"},
		"to single stack": {preferDual, func(s *svc) { s.FamilyPolicy = clusterparts.SingleStack }, "[IPv4] +0 -1"},
		"one IP removed":  {preferDual, func(s *svc) { s.VIPs = s.VIPs[:1] }, "spec.ipFamilyPolicy"},
		"another IP":      {preferDual, func(s *svc) { s.VIPs[1] = s.VIPs[1].Prev() }, "spec.clusterIPs[1]"},
		"another family":  {httpPort, func(s *svc) { s.VIPs, s.Families[0] = nil, clusterparts.IPv6 }, "spec.clusterIPs[0]"},
		"to headless":     {httpPort, func(s *svc) { s.VIPs, s.Headless = nil, true }, "spec.clusterIPs[0]"},
		"headless family": {`"clusterIP":"None","selector":{"a":"b"}`, func(s *svc) { s.Families[0] = clusterparts.IPv6 }, "[IPv6] +0 -0"},
		"to NodePort":     {httpPort, func(s *svc) { s.Type = clusterparts.TypeNodePort }, "[IPv4] +1 -0"},
		"to ClusterIP":    {localBalancer, func(s *svc) { s.Type = clusterparts.TypeClusterIP }, "[IPv4] +0 -2"},
		"to alias":        {localBalancer, func(s *svc) { s.Type, s.ExternalName = clusterparts.TypeExternalName, "a" }, "[] +0 -3"},
		"from alias":      {httpPort + `,"type":"ExternalName","externalName":"a"`, func(s *svc) { s.Type = clusterparts.TypeClusterIP }, "[IPv4] +1 -0"},
		"policy Cluster":  {localBalancer, func(s *svc) { s.ExternalPolicy = clusterparts.PolicyCluster }, "[IPv4] +0 -1"},
		"node port":       {`"type":"NodePort","ports":[{"port":80,"nodePort":30000}]`, func(s *svc) { s.Ports[0].NodePort++ }, "[IPv4] +1 -1"},
		"port collision":  {localBalancer, func(s *svc) { s.Ports[0].NodePort = s.HealthCheckNodePort }, "spec.ports[0].nodePort"},
		"health check":    {localBalancer, func(s *svc) { s.HealthCheckNodePort++ }, "spec.healthCheckNodePort"},
		"class":           {localBalancer, func(s *svc) { s.LoadBalancerClass = "x" }, "spec.loadBalancerClass"},
		"name":            {httpPort, func(s *svc) { s.Name = "x" }, "metadata.name"},
	} {
		a := newTestAllocator(t, 2)
		created, err := a.Create(decodeService(t, "web", "", c.spec))
		must(t, err)
		s := cloneService(created.Service)
		c.edit(&s)
		x, err := a.Update(created.Service, s)
		if got := commitAndDescribe(t, a, created.Service, x, err); got != c.want {
			t.Errorf("%s: %s, want %s (%v)", name, got, c.want, err)
		}
	}
}

func TestAllocatorKeepsStoredValuesWhenRangesChange(t *testing.T) {
	old := decodeService(t, "web", "", preferDual+`,"clusterIP":"10.0.0.1"`)
	x, err := newTestAllocator(t, 2).Update(old, old)
	must(t, err)
	if !reflect.DeepEqual(x.Service, old) || len(x.Taken)+len(x.Released) > 0 {
		t.Errorf("%+v", x)
	}
}

func TestAllocatorRollbackSparesStoredClaims(t *testing.T) {
	a, s := newTestAllocator(t, 1), decodeService(t, "web", "", httpPort)
	first, err := a.Create(s)
	must(t, err)
	must(t, a.ClusterIPs.SetClaim(first.Taken[0])) // as if another allocator had stored the same
	first.Rollback()
	second, err := a.Create(s)
	must(t, err)
	second.Rollback()
	if _, err := a.Create(first.Service); !errors.Is(err, ErrTaken) || rejectedPath(err) != "spec.clusterIPs[0]" {
		t.Errorf("the same address again: %v", err)
	}

	deletion := a.Delete(first.Service)
	if got := a.ClusterIPs.Snapshot(); !slices.Equal(got, first.Taken) {
		t.Errorf("the pool has %v, want %v", got, first.Taken)
	}

	deletion.Commit()
	if len(a.ClusterIPs.Snapshot()) > 0 {
		t.Error("the deletion freed nothing")
	}

	if _, err := (Allocator{}).Create(s); rejectedPath(err) != "ClusterIPs" {
		t.Errorf("without a pool: %v", err)
	}
}

func TestAllocatorKeepsStoredStatus(t *testing.T) {
	a, s := newTestAllocator(t, 1), decodeService(t, "web", "", localBalancer)
	s.LoadBalancerIPs = []netip.Addr{netip.MustParseAddr("192.0.2.1")}
	created, err := a.Create(s)
	must(t, err)
	if created.Service.LoadBalancerIPs != nil {
		t.Errorf("a new service has the status %v", created.Service.LoadBalancerIPs)
	}

	stored := created.Service
	stored.LoadBalancerIPs = []netip.Addr{netip.MustParseAddr("203.0.113.5")}
	for _, s.LoadBalancerIPs = range [][]netip.Addr{s.LoadBalancerIPs, nil} {
		x, err := a.Update(stored, s)
		must(t, err)
		if !slices.Equal(x.Service.LoadBalancerIPs, stored.LoadBalancerIPs) {
			t.Errorf("an update with the status %v leaves %v", s.LoadBalancerIPs, x.Service.LoadBalancerIPs)
		}
	}
}
