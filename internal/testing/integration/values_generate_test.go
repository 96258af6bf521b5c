package integration_test

import (
	"crypto/ed25519"
	"crypto/x509"
	"io"
	"math"
	"math/rand/v2"
	"net/http"
	"net/netip"
	"reflect"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/netpolicy"
	"github.com/clusterparts/clusterparts/netpolicy/zones"
	"github.com/clusterparts/clusterparts/scheduler"
	"github.com/clusterparts/clusterparts/service"
	"github.com/clusterparts/clusterparts/service/gateway/kube"
)

func orPanic[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

func groupByType(values ...any) map[reflect.Type][]any {
	groups := map[reflect.Type][]any{}
	for _, v := range values {
		groups[reflect.TypeOf(v)] = append(groups[reflect.TypeOf(v)], v)
	}
	return groups
}

var (
	everything = new(clusterparts.Selector)
	anyPod     = netpolicy.ClusterPeer{Namespaces: everything}
	someAddr   = netip.MustParseAddr("10.0.0.1")
	somePrefix = netip.MustParsePrefix("10.0.0.0/8")
)

// origins are valid values of the types whose zero value is not. The generator starts from them.
var origins = groupByType(
	clusterparts.Service{Namespace: "a", Name: "b", Ports: []clusterparts.ServicePort{{Name: "p", Port: 80}}},
	clusterparts.ServicePort{Name: "q", Port: 81},
	clusterparts.EndpointSlice{Namespace: "a", Name: "b"},
	clusterparts.Endpoint{Addr: someAddr},
	clusterparts.Pod{Namespace: "a", Name: "b"},
	clusterparts.PodPort{Name: "p", Port: 80},
	clusterparts.Node{Name: "a"},
	clusterparts.Namespace{Name: "a"},
	clusterparts.Requirement{Key: "metadata.name", Operator: clusterparts.OpIn, Values: []string{"a"}},
	netpolicy.NetworkPolicy{Namespace: "a", Name: "b", PodSelector: everything},
	netpolicy.Peer{Pods: everything}, netpolicy.Peer{Block: &netpolicy.Block{CIDR: somePrefix}},
	netpolicy.Port{Port: 80}, netpolicy.Port{Name: "p"},
	netpolicy.ClusterPolicy{Name: "a", Tier: netpolicy.Admin, Subject: anyPod},
	netpolicy.ClusterRule{Action: netpolicy.Accept, Peers: []netpolicy.ClusterPeer{anyPod}},
	anyPod, netpolicy.ClusterPeer{Nodes: everything}, netpolicy.ClusterPeer{Networks: []netip.Prefix{somePrefix}},
	netpolicy.ClusterPeer{DomainNames: []string{"*.a.example"}},
	scheduler.Node{Name: "a"},
	scheduler.Taint{Key: "a", Effect: scheduler.NoSchedule},
	scheduler.Pod{Namespace: "a", Name: "b"},
	scheduler.Pod{Namespace: "a", Name: "b", Node: "c", Share: scheduler.Share{Resource: "gpu", Milli: 460}},
	scheduler.PodRef{Namespace: "a", Name: "b"},
	scheduler.Toleration{Key: "a"},
	scheduler.PodTerm{TopologyKey: "a"},
	scheduler.PreferredNodes{Weight: 1},
	scheduler.PreferredPods{Weight: -1, Term: scheduler.PodTerm{TopologyKey: "a"}},
	scheduler.Spread{MaxSkew: 1, TopologyKey: "a"},
	scheduler.HostPort{Port: 80},
	scheduler.Budget{Namespace: "a", Name: "b"},
	scheduler.Gang{Namespace: "a", Name: "b", Min: 1},
	scheduler.Quota{Namespace: "a", Name: "b"},
)

// leaves are all the values that the generator uses for the types that it does not take apart.
var leaves = groupByType(
	service.AddrRange{}, service.AddrRange{First: someAddr, Last: someAddr.Next()},
	netip.Addr{}, someAddr, netip.IPv4Unspecified(), netip.MustParseAddr("fd00::1"),
	netip.MustParseAddr("::ffff:10.0.0.1"), netip.MustParseAddr("fe80::1%eth0"),
	netip.AddrPort{}, netip.AddrPortFrom(someAddr, 0), netip.MustParseAddrPort("[fd00::1]:65535"),
	netip.Prefix{}, somePrefix, netip.MustParsePrefix("10.1.0.0/16"), netip.MustParsePrefix("10.1.2.3/16"),
	time.Time{}, time.Unix(0, 0), time.Unix(1<<31, 123456789).In(time.FixedZone("", 3600)),
	time.Duration(0), time.Nanosecond, 1500*time.Millisecond, time.Hour, -time.Second, time.Duration(math.MaxInt64),
	*everything, *orPanic(clusterparts.ParseSelector("a=b,a=c,d!=,!e,f in (g,h)")),
	*orPanic(zones.New([]zones.Zone{{Name: "lan", Prefixes: []netip.Prefix{somePrefix}}}, nil)),
	zones.Port{Protocol: "TCP"}, zones.Port{Protocol: "UDP", First: 1, Last: 65535}, zones.Port{Protocol: "ICMP"},
	orPanic(kube.Decode([]byte(`{"apiVersion":"v1","kind":"Namespace","metadata":{"name":"a"}}`))),
	(*x509.Certificate)(nil),
	scheduler.FilterSpread, scheduler.FilterCustom,
)

var (
	texts = []string{
		"", "a", "b", "cpu", "memory", "a.example", "a.example/gpu", "1", "A.Example.", " a ", "<é\x00\"\ufffd",
		"a\xff", strings.Repeat("a", 64),
	}
	// constants are for the named types of strings.
	constants = strings.Fields(`TCP UDP SCTP tcp IPv4 IPv6 NodePort LoadBalancer Local PreferClose PreferSameNode
		SingleStack PreferDualStack RequireDualStack Ingress Egress Baseline Deny Pass NoExecute Exists NotIn Gt open`)
	numbers = []int64{0, 1, 2, -1, 100, 999, 1024, 65535, math.MaxInt32, 1<<53 + 1, 1<<60 - 1, math.MaxInt64}
	dynamic = []any{"a", 1.5, 1, io.EOF, http.NewServeMux(), ed25519.PrivateKey{1}}
)

// generator makes values by one small change after the other, since a value that is random as a whole is never valid.
type generator struct {
	*rand.Rand
	mayBeRefused bool // the last change has put something into the value that a table need not store
}

func pickOne[T any](g *generator, from []T) T { return from[g.IntN(len(from))] }

// create returns a plain value of a type.
func (g *generator) create(t reflect.Type) reflect.Value {
	v := reflect.New(t).Elem()
	switch {
	case leaves[t] != nil:
		v.Set(reflect.ValueOf(pickOne(g, leaves[t])))
	case origins[t] != nil:
		v.Set(reflect.ValueOf(pickOne(g, origins[t])))
	case t.Kind() == reflect.Struct:
		for _, field := range exportedFields(t) {
			v.FieldByIndex(field.Index).Set(g.create(field.Type))
		}
	}

	return v
}

func exportedFields(t reflect.Type) (fields []reflect.StructField) {
	for field := range t.Fields() {
		if field.IsExported() {
			fields = append(fields, field)
		}
	}
	return fields
}

// change returns a copy of old that differs in one place.
func (g *generator) change(old reflect.Value) reflect.Value {
	t := old.Type()
	if leaves[t] != nil {
		return g.create(t)
	}

	v := reflect.New(t).Elem()
	switch t.Kind() {
	case reflect.Struct:
		v.Set(old)
		field := v.FieldByIndex(pickOne(g, exportedFields(t)).Index)
		field.Set(g.change(field))
	case reflect.Pointer, reflect.Slice, reflect.Map:
		if g.IntN(12) > 0 { // or else nil
			v.Set(g.changeContents(old))
		}
	default:
		g.setScalar(v)
	}

	g.mayBeRefused = g.mayBeRefused || hasNoJSON(v) || validationError(v) != nil
	return v
}

func (g *generator) changeContents(old reflect.Value) reflect.Value {
	t := old.Type()
	if t.Kind() == reflect.Pointer {
		v := g.create(t.Elem())
		if !old.IsNil() {
			v = g.change(old.Elem())
		}
		return v.Addr()
	}

	isEmptied := g.IntN(10) == 0
	if t.Kind() == reflect.Map {
		v := reflect.MakeMap(t)
		if !isEmptied {
			for key, element := range old.Seq2() {
				v.SetMapIndex(key, element)
			}
			v.SetMapIndex(g.change(g.create(t.Key())), g.change(g.create(t.Elem())))
		}
		return v
	}

	v := reflect.MakeSlice(t, 0, 0)
	if isEmptied {
		return v
	}

	v = reflect.AppendSlice(v, old)
	i := min(g.IntN(3), v.Len())
	if i == v.Len() {
		v = reflect.Append(v, g.create(t.Elem()))
	}

	v.Index(i).Set(g.change(v.Index(i)))
	return v
}

func (g *generator) setScalar(v reflect.Value) {
	switch t := v.Type(); {
	case v.CanInt():
		v.SetInt(pickOne(g, numbers))
	case v.CanUint():
		v.SetUint(uint64(pickOne(g, numbers)))
	case v.CanFloat():
		v.SetFloat(float64(pickOne(g, numbers)) / 3)
	case t.Kind() == reflect.Bool:
		v.SetBool(g.IntN(2) == 0)
	case t.Kind() == reflect.String && t.PkgPath() != "" && g.IntN(4) > 0:
		v.SetString(pickOne(g, constants))
	case t.Kind() == reflect.String:
		v.SetString(pickOne(g, texts))
	case t.Kind() == reflect.Func:
		v.Set(reflect.MakeFunc(t, nil))
	case t.Kind() == reflect.Interface:
		if content := reflect.ValueOf(pickOne(g, dynamic)); content.Type().Implements(t) {
			v.Set(content)
		}
	default:
		panic("the generator cannot make a " + t.String())
	}
}

// hasNoJSON reports whether JSON may be unable to express v itself, although no Validate method objects.
func hasNoJSON(v reflect.Value) bool {
	switch value := v.Interface().(type) {
	case clusterparts.Service:
		return len(value.Slices) > 0
	case scheduler.PodRef:
		return value.Name == "" || strings.Contains(value.Namespace, "/")
	case scheduler.Resources:
		return scheduler.Node{Name: "a", Allocatable: value}.Validate() != nil
	}

	return v.Kind() == reflect.Func || v.Kind() == reflect.Interface || !utf8.ValidString(v.String())
}

// validationError calls the Validate method of an addressable value, if there is one.
func validationError(v reflect.Value) error {
	if value, ok := v.Addr().Interface().(interface{ Validate() error }); ok {
		return value.Validate()
	}
	return nil
}
