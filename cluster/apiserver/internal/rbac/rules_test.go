package rbac

import (
	"context"
	"errors"
	"slices"
	"strings"
	"testing"

	rbacv1 "k8s.io/api/rbac/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
)

func onlyFor(rule rbacv1.PolicyRule, names ...string) rbacv1.PolicyRule {
	rule.ResourceNames = names
	return rule
}

func TestRuleAllows(t *testing.T) {
	var (
		getPod   = kube.Request{Verb: "get", Resource: "pods", Name: "web"}
		listPods = kube.Request{Verb: "list", Resource: "pods"}
		getLog   = kube.Request{Verb: "get", Resource: "pods", Subresource: "log", Name: "web"}
		getPath  = kube.Request{Verb: "get", Path: "/openapi/v3"}
	)

	for _, c := range []struct {
		name    string
		rule    rbacv1.PolicyRule
		request kube.Request
		want    bool
	}{
		{"the same words", permit("get", "", "pods"), getPod, true},
		{"another verb", permit("list", "", "pods"), getPod, false},
		{"another group", permit("get", "apps", "pods"), getPod, false},
		{"another resource", permit("get", "", "secrets"), getPod, false},
		{"wildcards", permit("*", "*", "*"), getLog, true},
		{"a resource lacks its subresources", permit("get", "", "pods"), getLog, false},
		{"a subresource lacks its resource", permit("get", "", "pods/log"), getPod, false},
		{"a subresource", permit("get", "", "pods/log"), getLog, true},
		{"a subresource of any resource", permit("get", "", "*/log"), getLog, true},
		{"no wildcard for subresources", permit("get", "", "pods/*"), getLog, false},
		{"a name", onlyFor(permit("get", "", "pods"), "web"), getPod, true},
		{"another name", onlyFor(permit("get", "", "pods"), "db"), getPod, false},
		{"no wildcard for names", onlyFor(permit("get", "", "pods"), "*"), getPod, false},
		{"a list has no name", onlyFor(permit("list", "", "pods"), "web", ""), listPods, false},
		{"a path", permitPaths("get", "/openapi/v3"), getPath, true},
		{"a path is no prefix", permitPaths("get", "/openapi"), getPath, false},
		{"a prefix", permitPaths("get", "/openapi/*"), getPath, true},
		{"all resources are no path", permit("*", "*", "*"), getPath, false},
		{"all paths are no resource", permitPaths("*", "*"), getPod, false},
	} {
		if got := ruleAllows(&c.rule, &c.request); got != c.want {
			t.Errorf("%s: got %v, want %v", c.name, got, c.want)
		}
	}
}

func TestFindUncovered(t *testing.T) {
	held := []rbacv1.PolicyRule{
		permit("get list", "", "pods"),
		permit("*", "apps", "deployments"),
		onlyFor(permit("get", "", "secrets"), "db"),
		permitPaths("get", "/api/*"),
	}

	const inCluster = ` in API group "" at the cluster scope`
	for _, c := range []struct {
		granted rbacv1.PolicyRule
		want    string
	}{
		{permit("get", "", "pods"), ""},
		{permit("* delete", "apps", "deployments"), ""},
		{onlyFor(permit("get", "", "pods secrets"), "db"), ""},
		{permitPaths("get", "/api/v1 /api/*"), ""},
		{permit("get watch", "", "pods"), `watch resource "pods"` + inCluster},
		{permit("*", "", "pods"), `* resource "pods"` + inCluster},
		{permit("get", "", "pods/log"), `get resource "pods/log"` + inCluster},
		{permit("get", "", "secrets"), `get resource "secrets"` + inCluster},
		{permitPaths("get", "*"), `get path "*"`},
	} {
		missing, err := findUncovered(t.Context(), held, []rbacv1.PolicyRule{c.granted})
		got := ""
		if missing != nil {
			got = describeRequest(missing)
		}
		if err != nil || got != c.want {
			t.Errorf("%v: got %q, %v; want %q", &c.granted, got, err, c.want)
		}
	}
}

func TestAnUnfinishedComparisonIsAnError(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	cancel()

	if _, err := findUncovered(ctx, everything(), everything()); !errors.Is(err, context.Canceled) {
		t.Errorf("got %v", err)
	}
}

func TestBindingsReachTheirSubjectsInTheirNamespace(t *testing.T) {
	x := index{
		roles: map[kube.Name][]rbacv1.PolicyRule{
			{Name: "reader"}:                    {permit("get", "", "nodes")},
			{Namespace: "shop", Name: "reader"}: {permit("get", "", "pods")},
		},
		grants: map[grantee][]Grant{},
	}
	bind := func(namespace, roleKind string, subject rbacv1.Subject) {
		binding := &object{RoleRef: rbacv1.RoleRef{Kind: roleKind, Name: "reader"}, Subjects: []rbacv1.Subject{subject}}
		x.addBinding(kube.Name{Namespace: namespace, Name: "binding"}, binding)
	}

	bind("shop", "Role", rbacv1.Subject{Kind: "User", Name: "ann"})
	bind("shop", "ClusterRole", rbacv1.Subject{Kind: "ServiceAccount", Name: "app"})
	bind("", "ClusterRole", rbacv1.Subject{Kind: "Group", Name: "staff"})
	bind("bank", "Role", rbacv1.Subject{Kind: "User", Name: "bob"})
	bind("", "Role", rbacv1.Subject{Kind: "User", Name: "bob"})
	bind("", "ClusterRole", rbacv1.Subject{Kind: "Robot", Name: "bob"})

	for _, c := range []struct {
		user            kube.User
		namespace, want string
	}{
		{kube.User{Name: "ann"}, "shop", "pods"},
		{kube.User{Name: "ann"}, "bank", ""},
		{kube.User{Name: "ann"}, "", ""},
		{kube.User{Name: "ann", Groups: []string{"staff"}}, "shop", "nodes pods"},
		{kube.User{Name: "eve", Groups: []string{"staff"}}, "", "nodes"},
		{kube.User{Name: "staff"}, "shop", ""},
		{kube.User{Name: "eve", Groups: []string{"ann"}}, "shop", ""},
		{kube.User{Name: "system:serviceaccount:shop:app"}, "shop", "nodes"},
		{kube.User{Name: "system:serviceaccount:shop:app"}, "", ""},
		{kube.User{Name: "system:serviceaccount:bank:app"}, "shop", ""},
		{kube.User{Name: "bob"}, "bank", ""},
	} {
		var resources []string
		for _, g := range x.grantsOf(c.user, c.namespace) {
			for _, rule := range g.Rules {
				resources = append(resources, rule.Resources...)
			}
		}
		if got := strings.Join(resources, " "); got != c.want {
			t.Errorf("%v in %q may get %q, want %q", c.user, c.namespace, got, c.want)
		}
	}
}

func TestDefaultRolesAggregate(t *testing.T) {
	all := defaultRoles()
	for _, c := range []struct {
		request kube.Request
		want    string // the roles that permit it
	}{
		{kube.Request{Verb: "list", Resource: "pods"}, "admin edit view"},
		{kube.Request{Verb: "get", Resource: "secrets"}, "admin edit"},
		{kube.Request{Verb: "create", Resource: "pods", Subresource: "exec"}, "admin edit"},
		{kube.Request{Verb: "patch", Group: "apps", Resource: "deployments", Subresource: "scale"}, "admin edit"},
		{kube.Request{Verb: "create", Group: rbacv1.GroupName, Resource: "rolebindings"}, "admin"},
		{kube.Request{Verb: "update", Resource: "resourcequotas"}, ""},
		{kube.Request{Verb: "delete", Resource: "namespaces"}, ""},
	} {
		var names []string
		for _, role := range all {
			if role.AggregationRule != nil && anyAllows(gatherRules(all, role), &c.request) {
				names = append(names, role.Name)
			}
		}
		if got := strings.Join(names, " "); got != c.want {
			t.Errorf("%s: permitted by %q, want %q", describeRequest(&c.request), got, c.want)
		}
	}
}

func TestACircleOfAggregatesKeepsOnlyWrittenRules(t *testing.T) {
	written := permit("get", "", "pods")
	a := newRole("a", "b")
	b := newRole("b", "a")
	b.Rules = []rbacv1.PolicyRule{permit("get", "", "secrets")} // gathered from a role that is gone

	got := gatherRules([]*rbacv1.ClusterRole{a, b, newRole("part", "b", written)}, a)
	if !slices.EqualFunc(got, []rbacv1.PolicyRule{written}, isSameRule) {
		t.Errorf("got %v", got)
	}
}

func TestDefaultsAreMendedUnlessTurnedOff(t *testing.T) {
	own, wanted := permit("get", "", "nodes"), permit("get", "", "pods")
	for autoUpdate, want := range map[string]int{"": 2, "true": 2, "false": 1} {
		meta := metav1.ObjectMeta{Annotations: map[string]string{rbacv1.AutoUpdateAnnotationKey: autoUpdate}}
		rules := []rbacv1.PolicyRule{own}

		isChanged := mendDefault(&meta, &rules, []rbacv1.PolicyRule{wanted}, isSameRule)
		if len(rules) != want || isChanged != (want > 1) {
			t.Errorf("with autoupdate %q: %v, changed: %v", autoUpdate, rules, isChanged)
		}
	}
}
