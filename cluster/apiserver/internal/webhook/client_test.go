package webhook

import (
	"net/http"
	"testing"

	registration "k8s.io/api/admissionregistration/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/validation/field"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
)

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
