package admission

import (
	"cmp"
	"testing"

	admissionv1 "k8s.io/api/admission/v1"
	registration "k8s.io/api/admissionregistration/v1"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/runtime/schema"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
)

func TestRulesSelectRequests(t *testing.T) {
	deployments := &kube.Type{
		GroupVersionKind: schema.GroupVersionKind{Group: "apps", Version: "v1", Kind: "Deployment"},
		Plural:           "deployments",
		Namespaced:       true,
	}

	// An empty field of a case is "*". The request is an UPDATE.
	for _, c := range []struct {
		operation, group, version, resource, scope string
		subresource                                string
		want                                       bool
	}{
		{want: true},
		{operation: "UPDATE", group: "apps", version: "v1", resource: "deployments", scope: "Namespaced", want: true},
		{operation: "CREATE"},
		{group: "batch"},
		{version: "v1beta1"},
		{resource: "pods"},
		{scope: "Cluster"},
		{resource: "*", subresource: "scale"},
		{resource: "deployments", subresource: "scale"},
		{resource: "deployments/scale"},
		{resource: "deployments/status", subresource: "scale"},
		{resource: "deployments/scale", subresource: "scale", want: true},
		{resource: "deployments/*", subresource: "scale", want: true},
		{resource: "*/scale", subresource: "scale", want: true},
		{resource: "*/*", want: true},
	} {
		rules := []Rule{{RuleWithOperations: registration.RuleWithOperations{
			Operations: []registration.OperationType{registration.OperationType(cmp.Or(c.operation, "*"))},
			Rule: registration.Rule{
				APIGroups:   []string{cmp.Or(c.group, "*")},
				APIVersions: []string{cmp.Or(c.version, "*")},
				Resources:   []string{cmp.Or(c.resource, "*")},
				Scope:       new(registration.ScopeType(cmp.Or(c.scope, "*"))),
			},
		}}}

		r := &Request{Operation: admissionv1.Update, Options: kube.Options{Subresource: c.subresource}}
		if got := anyRuleSelects(rules, r, deployments); got != c.want {
			t.Errorf("%+v: got %v", c, got)
		}
	}
}

func TestObjectSelector(t *testing.T) {
	labelled := &kube.Object{}
	labelled.SetLabels(map[string]string{"app": "web"})
	options := &kube.Object{Object: map[string]any{"kind": "PodExecOptions"}} // has no metadata

	for _, c := range []struct {
		selector string
		object   *kube.Object
		want     bool
	}{
		{"", nil, true},
		{"", options, true},
		{"app=web", labelled, true},
		{"app=db", labelled, false},
		{"!skip", labelled, true},
		{"!skip", options, false},
		{"!skip", nil, false},
	} {
		selector, err := labels.Parse(c.selector)
		if err != nil {
			t.Fatal(err)
		}

		if got := (&Matcher{objects: selector}).selectsObject(c.object); got != c.want {
			t.Errorf("%q and %v: got %v", c.selector, c.object, got)
		}
	}
}
