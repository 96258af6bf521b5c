package kube

import (
	"fmt"
	"net/http"
	"strings"
	"testing"
)

func TestCustomErrorsAndDefaultBackend(t *testing.T) {
	b := newNginxTestbed(t, Options{})
	b.startService("default/empty", 0, nil)
	b.startService("other/pages", 1, nil)
	b.startHandler("lost", http.NotFound)

	b.startHandler("pages", func(w http.ResponseWriter, r *http.Request) {
		fmt.Fprint(w, r.Host, r.RequestURI)
		for _, name := range []string{
			"Code", "Format", "Original-Uri", "Namespace", "Ingress-Name", "Service-Name", "Service-Port", "Request-Id",
		} {
			if value := r.Header.Get("X-" + name); value != "" {
				fmt.Fprint(w, " ", value)
			}
		}
	})

	const errors, pages, headers = "custom-http-errors=403,404, 503", "default-backend=pages", " X-Request-Id:7"
	b.apply(ingressOf("both", "both Prefix / lost", errors, pages) + ingressOf("only", "only Prefix / lost", pages) +
		ingressOf("empty", "empty Prefix / empty", errors, pages) + ingressOf("gone", "gone Prefix / gone", pages) +
		ingressOf("kept", "kept Prefix / lost", errors, pages, "disable-proxy-intercept-errors=true") +
		ingressOf("denied", "denied Prefix / a", errors, pages, "denylist-source-range=0.0.0.0/0") +
		ingressOf("login", "login Prefix / empty", pages, loginURL) + ingressOf("closed", "closed Prefix / empty",
		pages, "server-snippet=x") +
		ingressOf("text", "text Prefix / lost", errors) + ingressOf("far", "far Prefix / empty",
		"default-backend=other/pages", "custom-http-errors=200"))

	b.expectAnswers("http://both/a?b Accept:text/html X-Namespace:forged"+headers+
		" => both/?b 404 text/html /a?b default both lost 80 7",
		"http://only/ => 404", "http://empty/a?b"+headers+" => empty/a?b 7", "http://gone/a"+headers+" => gone/a 7",
		"http://kept/ => 404",
		"http://denied/a"+headers+" => denied/ 403 /a default denied a 80 7", "http://login/ => 401",
		"http://closed/ => 500", "http://far/ => 503")

	b.expectHeader("X-Content-Type-Options", "http://only/ => nosniff", "http://text/ => ")
	b.expectFacts("!warning Ingress default/both", "warning Ingress default/gone spec.rules[0].http.paths[0].backend",
		"warning Ingress default/far metadata.annotations."+nginxPrefix+"default-backend",
		"warning Ingress default/far metadata.annotations."+nginxPrefix+"custom-http-errors")
}

func TestBadStatusOfCustomErrorsLeavesTheOthers(t *testing.T) {
	b := newNginxTestbed(t, Options{})
	b.startHandler("lost", http.NotFound)
	b.apply(ingressOf("i", "x Prefix / lost", "custom-http-errors=404,5xx", "default-backend=a"))
	b.expectAnswers("http://x/ => a")
	if w := b.Warnings(); len(w) != 1 || !strings.HasPrefix(w[0].Reason, `"5xx" is left out`) {
		t.Errorf("got %v, want a warning of 5xx alone", w)
	}
}

func TestOperatorsDefaultBackendServesAllNamespaces(t *testing.T) {
	b := newNginxTestbed(t, Options{
		DefaultAnnotations: map[string]string{"default-backend": "other/pages", "custom-http-errors": "404"},
	})
	b.startService("other/pages", 1, nil)
	b.startHandler("lost", http.NotFound)
	b.startService("default/empty", 0, nil)
	b.apply(ingressOf("i", "shop Prefix / lost") + ingressOf("empty", "empty Prefix / empty") +
		ingressOf("gone", "gone Prefix / gone") +
		ingressOf("own", "own Prefix / empty", "default-backend=a") + ingressOf("page", "page Prefix / empty",
		"custom-http-errors=503"))
	b.expectAnswers("http://shop/ => pages", "http://empty/ => 503", "http://gone/ => 500", "http://own/ => a",
		"http://page/ => pages")
}
