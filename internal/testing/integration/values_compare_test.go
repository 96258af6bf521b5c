package integration_test

import (
	"cmp"
	"fmt"
	"maps"
	"net/netip"
	"reflect"
	"slices"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/membership"
	"github.com/clusterparts/clusterparts/netpolicy"
	"github.com/clusterparts/clusterparts/scheduler"
	"github.com/clusterparts/clusterparts/service/gateway"
	"github.com/clusterparts/clusterparts/service/gateway/kube"
)

// findDifference describes the first place where two values differ in meaning, or returns "".
func findDifference(a, b reflect.Value) string {
	a, b = reflect.ValueOf(canonical(a.Interface())), reflect.ValueOf(canonical(b.Interface()))
	switch {
	case !a.IsValid() && !b.IsValid():
		return ""
	case !a.IsValid() || !b.IsValid() || a.Type() != b.Type():
	case reflect.DeepEqual(a.Interface(), b.Interface()):
		return ""
	case leaves[a.Type()] != nil:
	case a.Kind() == reflect.Pointer && !a.IsNil() && !b.IsNil():
		return findDifference(a.Elem(), b.Elem())
	case a.Kind() == reflect.Struct:
		return findDifferentField(a, b)
	case (a.Kind() == reflect.Slice || a.Kind() == reflect.Map) && a.Len() == b.Len():
		return findDifferentElement(a, b)
	}

	return fmt.Sprintf(": %#v came back as %#v", a, b)
}

func findDifferentField(a, b reflect.Value) string {
	for _, field := range exportedFields(a.Type()) {
		d := findDifference(a.FieldByIndex(field.Index), b.FieldByIndex(field.Index))
		if d != "" && field.Name != "Unread" { // Unread describes the manifest that a value was decoded from
			return "." + field.Name + d
		}
	}
	return ""
}

func findDifferentElement(a, b reflect.Value) string {
	for key, element := range a.Seq2() {
		var other reflect.Value
		if b.Kind() == reflect.Map {
			other = b.MapIndex(key)
		} else {
			other = b.Index(int(key.Int()))
		}

		if !other.IsValid() {
			return fmt.Sprintf("[%#v] is lost", key)
		}
		if d := findDifference(element, other); d != "" {
			return fmt.Sprintf("[%v]%s", key, d)
		}
	}

	return ""
}

// canonical fills in the documented defaults of a value, and sorts the lists whose order means nothing. These are all
// the ways in which a table may change a value.
func canonical(value any) any {
	switch v := value.(type) {
	case time.Time:
		return v.UTC()
	case clusterparts.Protocol:
		return cmp.Or(v, clusterparts.TCP)
	case clusterparts.TrafficPolicy:
		return cmp.Or(v, clusterparts.PolicyCluster)
	case clusterparts.Service:
		return canonicalService(v)
	case clusterparts.ServicePort:
		v.TargetPort = cmp.Or(v.TargetPort, v.Port)
		return v
	case clusterparts.Endpoint:
		v.Weight = max(v.Weight, 1)
		v.Suspected, v.NewlySuspected = false, false // one observer's opinion
		return v
	case clusterparts.Namespace:
		v.Labels = maps.Clone(v.Labels)
		delete(v.Labels, clusterparts.LabelNamespaceName)
		return v
	case membership.Attributes:
		if v.Addrs == nil { // unlike an empty list, nil asks for the machine's address
			v.Addrs = []netip.Addr{netip.IPv6Loopback()}
		}
		return v
	case netpolicy.NetworkPolicy:
		if len(v.Types) == 0 {
			v.Types = []netpolicy.Direction{netpolicy.Ingress, netpolicy.Egress}[:1+min(len(v.Egress), 1)]
		}
		return v
	case scheduler.Pod:
		return canonicalPod(v)
	case scheduler.HostPort:
		return v.String()
	case scheduler.Budget:
		v.Disrupted = slices.Compact(slices.Sorted(slices.Values(v.Disrupted)))
		return v
	case *gateway.TemplateHeaders:
		return cmp.Or(v, new(gateway.TemplateHeaders))
	case kube.Status: // its JSON is the status of a manifest, and its key names the object
		v.Kind, v.Namespace, v.Name = "", "", ""
		return v
	}

	return value
}

// canonicalService has the defaults of Kubernetes' API server.
func canonicalService(s clusterparts.Service) clusterparts.Service {
	s.Type = s.EffectiveType()
	followsAddrs := len(s.Selector) > 0 || s.Type == clusterparts.TypeLoadBalancer
	if followsAddrs && s.FamilyPolicy == "" && len(s.VIPs)+len(s.Families) == 0 {
		return s // it uses both families, unlike SingleStack
	}

	s.Families = slices.Clone(s.Families)
	isManual := s.Headless && len(s.Selector) == 0

	if max(len(s.VIPs), len(s.Families)) == 2 || isManual && len(s.Families) == 0 {
		s.FamilyPolicy = cmp.Or(s.FamilyPolicy, clusterparts.RequireDualStack)
	}
	s.FamilyPolicy = cmp.Or(s.FamilyPolicy, clusterparts.SingleStack)

	addrs := s.VIPs
	if s.Headless && s.FamilyPolicy == clusterparts.RequireDualStack ||
		isManual && s.FamilyPolicy == clusterparts.PreferDualStack {
		addrs = []netip.Addr{netip.IPv4Unspecified(), netip.IPv6Unspecified()}
	}

	for _, addr := range addrs {
		family := clusterparts.IPv4
		if addr.Is6() {
			family = clusterparts.IPv6
		}
		if !slices.Contains(s.Families, family) {
			s.Families = append(s.Families, family)
		}
	}

	return s
}

func canonicalPod(p scheduler.Pod) scheduler.Pod {
	if p.Node != "" {
		p.Nominated = ""
	}

	p.Requests = maps.Clone(p.Requests)
	maps.DeleteFunc(p.Requests, func(_ string, amount int64) bool { return amount == 0 })

	p.PreferPods = slices.Clone(p.PreferPods)
	slices.SortStableFunc(p.PreferPods, func(a, b scheduler.PreferredPods) int { return int(a.Weight - b.Weight) })
	return p
}
