package webhook

import (
	"cmp"
	"net/http"
	"strings"
	"testing"

	admissionv1 "k8s.io/api/admission/v1"
	registration "k8s.io/api/admissionregistration/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/util/validation/field"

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
		var h hook
		h.Rules = []registration.RuleWithOperations{{
			Operations: []registration.OperationType{registration.OperationType(cmp.Or(c.operation, "*"))},
			Rule: registration.Rule{
				APIGroups:   []string{cmp.Or(c.group, "*")},
				APIVersions: []string{cmp.Or(c.version, "*")},
				Resources:   []string{cmp.Or(c.resource, "*")},
				Scope:       new(registration.ScopeType(cmp.Or(c.scope, "*"))),
			},
		}}

		r := &Request{Operation: admissionv1.Update, Options: kube.Options{Subresource: c.subresource}}
		if got := h.hasRule(r, deployments); got != c.want {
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

		if got := (&hook{objects: selector}).selectsObject(c.object); got != c.want {
			t.Errorf("%q and %v: got %v", c.selector, c.object, got)
		}
	}
}

func TestValidateEndpoint(t *testing.T) {
	type service = registration.ServiceReference
	for _, c := range []struct {
		endpoint  Endpoint
		wantFault string // its field
		wantURL   string
	}{
		{Endpoint{URL: new("https://hooks.test:8443/a")}, "", "https://hooks.test:8443/a"},
		{Endpoint{Service: &service{Namespace: "a", Name: "b"}}, "", "https://b.a.svc:443"},
		{Endpoint{Service: &service{Namespace: "a", Name: "b", Port: new(int32(1)), Path: new("/c")}}, "", "https://b.a.svc:1/c"},
		{Endpoint{}, "to", ""},
		{Endpoint{URL: new("https://hooks.test"), Service: &service{Namespace: "a", Name: "b"}}, "to", ""},
		{Endpoint{URL: new("http://hooks.test")}, "to.url", ""},
		{Endpoint{URL: new("https://ann@hooks.test")}, "to.url", ""},
		{Endpoint{URL: new("https://hooks.test?a=b")}, "to.url", ""},
		{Endpoint{URL: new("https://hooks.test#a")}, "to.url", ""},
		{Endpoint{URL: new("https://%")}, "to.url", ""},
		{Endpoint{Service: &service{Namespace: "a", Name: "b.test/"}}, "to.service.name", ""},
		{Endpoint{Service: &service{Name: "b"}}, "to.service.namespace", ""},
		{Endpoint{Service: &service{Namespace: "a", Name: "b", Port: new(int32(65536))}}, "to.service.port", ""},
		{Endpoint{Service: &service{Namespace: "a", Name: "b", Path: new("c")}}, "to.service.path", ""},
	} {
		var fault, url string
		if errs := ValidateEndpoint(c.endpoint, field.NewPath("to")); len(errs) > 0 {
			fault = errs[0].Field
		} else {
			url = urlOf(c.endpoint)
		}

		if fault != c.wantFault || url != c.wantURL {
			t.Errorf("%v: got the fault %q and the URL %q", &c.endpoint, fault, url)
		}
	}
}

func TestApplyPatch(t *testing.T) {
	const add = `{"op":"add","path":"/b","value":2}`
	object := []byte(`{"a":1}`)

	for _, c := range []struct {
		name   string
		object []byte
		patch  string
		want   string // the object, "unchanged" or "error"
	}{
		{"an addition", object, "[" + add + "]", `{"a":1,"b":2}`},
		{"no operations", object, "[]", "unchanged"},
		{"no operations for a deletion", nil, "[]", "unchanged"},
		{"a deletion", nil, "[" + add + "]", "error"},
		{"no list", object, add, "error"},
		{"a missing path", object, `[{"op":"remove","path":"/c"}]`, "error"},
		{"too long", object, "[" + strings.Repeat(add+",", maxPatchOperations) + add + "]", "error"},
	} {
		got := "unchanged"
		if o, err := applyPatch(c.object, []byte(c.patch)); err != nil {
			got = "error"
		} else if o != nil {
			got = string(kube.Encode(o.Object))
		}

		if got != c.want {
			t.Errorf("%s: got %s, want %s", c.name, got, c.want)
		}
	}
}

func TestADenialIsAlwaysAFailure(t *testing.T) {
	var h hook
	h.Name = "a.hooks.test"

	for _, c := range []struct {
		answer     metav1.Status
		wantCode   int32
		wantReason string
	}{
		{metav1.Status{}, http.StatusBadRequest, "it gives no reason"},
		{metav1.Status{Code: http.StatusOK, Status: metav1.StatusSuccess, Reason: "Odd"}, http.StatusBadRequest, "Odd"},
		{metav1.Status{Code: http.StatusForbidden, Reason: "Odd", Message: "no"}, http.StatusForbidden, "no"},
		{metav1.Status{Code: 1000, Message: "no"}, http.StatusBadRequest, "no"},
	} {
		got := kube.StatusOf(denialOf(&h, c.answer))
		wantMessage := `admission webhook "a.hooks.test" denied the request: ` + c.wantReason
		if got.Status != metav1.StatusFailure || got.Code != c.wantCode || got.Message != wantMessage {
			t.Errorf("%v: got %v", &c.answer, &got)
		}
	}
}
