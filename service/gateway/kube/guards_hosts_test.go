package kube

import (
	"crypto/tls"
	"errors"
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/service/gateway"
)

func TestClientCertificatesOfACanaryHoldForItsHost(t *testing.T) {
	b := newNginxTestbed(t, Options{})
	manifests := authorityDocument() + secretDocument("default", "tls", "*.test")
	for host, annotation := range map[string]string{
		"on":      "auth-tls-secret=default/ca",
		"gone":    "auth-tls-secret=default/gone",
		"snippet": "server-snippet=deny all;",
	} {
		manifests += withTLS(ingressOf(host+"-main", host+".test Prefix / a"), "tls") +
			ingressOf(host+"-canary", host+".test Prefix / b", "canary=true", annotation)
	}

	b.apply(manifests)
	b.expectAnswers("https://on.test/ => 400", "https://gone.test/ => 500", "https://snippet.test/ => a")
	certificate, key, err := authority().Issue("ann", time.Hour)
	b.client.TLSClientConfig.Certificates = []tls.Certificate{must(tls.X509KeyPair(must(certificate, err), key))}
	b.expectAnswers("https://on.test/ => a")
}

func TestValuesInAnotherCaseLiftNoGuard(t *testing.T) {
	b := newNginxTestbed(t, Options{})
	b.apply(authorityDocument() + secretDocument("default", "tls", "*.test") +
		ingressOf("any", "any Prefix / a", "satisfy=Any", "whitelist-source-range=0.0.0.0/0", loginURL) +
		withTLS(ingressOf("verified", "off.test Prefix / a",
			"auth-tls-secret=default/ca", "auth-tls-verify-client=Off"), "tls"))
	b.expectAnswers("http://any/ => 401", "http://any/ Token:t => a", "https://off.test/ => 400")
}

func TestGuardedWinsAmongExpressionsAndDefaultBackends(t *testing.T) {
	b := newNginxTestbed(t, Options{})
	fallback := func(id, rules string, annotations ...string) string {
		return annotated(document("Ingress "+id, "defaultBackend: "+serviceBackend("a")+rules), annotations...)
	}

	b.apply(ingressOf("a", "regex ImplementationSpecific /x a", "use-regex=true") + ingressOf("b", "regex Prefix /x b",
		loginURL) +
		fallback("c", ", rules: [{host: own}]") + fallback("d", ", rules: [{host: own}]", loginURL) +
		fallback("e", "") + fallback("f", "", loginURL) +
		fallback("old @2020", ", rules: [{host: aged}]") + fallback("young @2021", ", rules: [{host: aged}]", loginURL))

	b.expectAnswers("http://regex/x/y => 401", "http://own/ => 401", "http://other/ => 401", "http://aged/ => a")
	b.expectFacts("warning Ingress default/a spec.rules[0].http.paths[0].path",
		"warning Ingress default/c spec.defaultBackend",
		"warning Ingress default/e spec.defaultBackend")
}

func TestOtherPathsOfAGuardedHostDoNotGoToAWildcard(t *testing.T) {
	b := newNginxTestbed(t, Options{})
	b.apply(ingressOf("wild", "*.test Prefix / a") + ingressOf("private", "private.test Prefix /admin a", loginURL) +
		ingressOf("solver", "shop.test Exact "+acmePath+"/token c", "whitelist-source-range=0.0.0.0/0,::/0") +
		annotated(document("Ingress empty",
			"rules: [{host: empty.test, http: {paths: [{pathType: ImplementationSpecific, backend: "+
				serviceBackend("b")+"}]}}]"), loginURL))
	b.expectAnswers("http://private.test/admin => 401", "http://private.test/Admin => 404", "http://shop.test/ => a",
		"http://empty.test/ => 401")
}

// startTLSService starts the service "secure", whose certificate is for inner.test. It answers with how many the client
// has sent.
func (b *testbed) startTLSService() {
	certificate, key, err := authority().Issue("inner.test", time.Hour)
	host := b.net.Host("secure")
	server := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		fmt.Fprint(w, "certificates:", len(r.TLS.PeerCertificates))
	})}

	go server.Serve(tls.NewListener(must(host.Listen(b.t.Context(), "tcp", ":8080")), &tls.Config{
		Certificates: []tls.Certificate{must(tls.X509KeyPair(must(certificate, err), key))},
		ClientAuth:   tls.RequestClientCert,
	}))
	b.t.Cleanup(func() { server.Close() })

	service := newService("default/secure")
	service.Slices = []*clusterparts.EndpointSlice{{
		Namespace: "default",
		Name:      "secure",
		Service:   "secure",
		Ports:     []clusterparts.EndpointPort{{Name: "http", Port: 8080}},
		Endpoints: []clusterparts.Endpoint{{Addr: host.Addr(), Ready: true, Serving: true}},
	}}
	if err := b.SetService(service); err != nil {
		b.t.Fatal(err)
	}
}

func TestPassthroughDoesNotBypassExtendRoute(t *testing.T) {
	for _, listeners := range [][]gateway.Listener{{{Addr: ":80"}}, nil} {
		b := newTestbed(t, Options{
			IngressListeners: append(listeners, gateway.Listener{
				Addr:     ":443",
				Protocol: gateway.HTTPS,
				TLS:      &gateway.ServerTLS{},
			}),
			ExtendRoute: func(_ Object, _ string, route *gateway.Route) error {
				switch route.Hosts[0] {
				case "guarded":
					route.Auth = &gateway.Auth{APIKeyHeader: "Key"}
				case "broken":
					return errors.New("broken")
				}
				return nil
			},
		})

		b.startTLSService()
		b.client.TLSClientConfig = &tls.Config{InsecureSkipVerify: true}

		manifests := secretDocument("default", "tls", "open")
		for _, name := range []string{"open", "guarded", "broken"} {
			manifests += withTLS(ingressOf(name, name+" Prefix / secure", "ssl-passthrough=true"), "tls")
		}

		b.apply(manifests)
		b.expectAnswers("https://open/ => certificates:0", "https://guarded/ => error", "https://broken/ => error")
		b.expectFacts("warning Ingress default/guarded metadata.annotations." + nginxPrefix + "ssl-passthrough")
	}
}

func TestTLSToBackendsHoldsForTheWholeHost(t *testing.T) {
	b := newNginxTestbed(t, Options{})
	b.startTLSService()
	bundle, _, err := authority().PEM()
	certificate, key, issueErr := authority().Issue("gateway", time.Hour)

	manifests := dataDocument(kindSecret, "mutual", map[string]string{
		"ca.crt": string(must(bundle, err)), "tls.crt": string(must(certificate, issueErr)), "tls.key": string(key),
	})
	const https = "backend-protocol=HTTPS"
	for host, name := range map[string]string{"right": "inner.test", "wrong": "other.test"} {
		manifests += ingressOf(host, host+" Prefix / secure", https, "proxy-ssl-secret=default/mutual",
			"proxy-ssl-verify=on", "proxy-ssl-name="+name) +
			ingressOf(host+"-api", host+" Prefix /api secure", https) +
			ingressOf(host+"-plain", host+" Prefix /plain a")
	}

	b.apply(manifests + ingressOf("alone", "alone Prefix / secure", https))
	b.expectAnswers("http://right/api => certificates:1", "http://wrong/api => 503", "http://wrong/plain => a",
		"http://alone/ => certificates:0")
}

func TestClientsForgeNoHeaderThatNginxSets(t *testing.T) {
	b := newNginxTestbed(t, Options{})
	b.apply(ingressOf("echo", "echo Prefix / echo", loginURL, "auth-response-headers=X-User"))
	b.expectAnswers("http://echo/X-Scheme Token:t X-Scheme:https => ", "http://echo/X.User Token:t X.User:root => ",
		"http://echo/X.Real_Ip Token:t X.Real_Ip:192.0.2.1 => ", "http://echo/X.Other Token:t X.Other:kept => kept")
}

func TestGuardThatCannotBeDecodedClosesItsPath(t *testing.T) {
	b := newNginxTestbed(t, Options{})
	const prefix = "annotations: {" + nginxPrefix
	for host, c := range map[string]struct{ metadata, want string }{
		"unquoted":   {prefix + "enable-modsecurity: true}, ", "500"},
		"list":       {prefix + "whitelist-source-range: [192.0.2.0/24]}, ", "500"},
		"misspelled": {"annotation: {konghq.com/plugins: acl}, ", "500"},
		"timeout":    {prefix + "proxy-read-timeout: 600}, ", "a"},
		"canary":     {prefix + "canary: true}, ", "a"},
	} {
		b.apply(ingressOf(host+"-open", host+" Prefix / a"))
		for _, o := range decodeAll(strings.Replace(ingressOf(host, host+" Prefix /admin b"), "annotations: {}, ",
			c.metadata, 1)) {
			if b.SetObject(o) == nil || b.Sync(0) != nil {
				t.Fatal("want an invalid object and valid routes")
			}
		}
		b.expectAnswers("http://"+host+"/admin => "+c.want, "http://"+host+"/ => a")
	}
}

func TestAnnotationsOfAGatewayHoldForItsRoutes(t *testing.T) {
	b := newTestbed(t, Options{Waive: []string{"konghq.com/plugins@default/waived"}})
	b.startServices("a")

	port := 80
	serve := func(name, spec, want string, annotations ...string) {
		port++
		b.apply(annotated(gatewayDocument(name, fmt.Sprintf("%slisteners: [{name: x, port: %d, protocol: HTTP}]",
			spec, port)), annotations...) +
			document("HTTPRoute "+name, "parentRefs: [{name: "+name+"}], "+backendRules("a")))
		b.expectAnswers(fmt.Sprintf("http://%s:%d/ => %s", name, port, want))
	}

	serve("kong", "", "500", "konghq.com/plugins=acl")
	serve("ranges", "", "500", sourceRanges+"=192.0.2.0/24")
	serve("infrastructure", "infrastructure: {annotations: {"+sourceRanges+": 192.0.2.0/24}}, ", "500")
	serve("waived", "", "a", "konghq.com/plugins=acl")
	serve("harmless", "", "a", "cert-manager.io/issuer=x", "gateway.istio.io/controller-version=5")
	b.expectFacts("warning Gateway default/kong metadata.annotations.konghq.com/plugins",
		"!warning Gateway default/harmless")
}

func TestMisspelledAnnotationIsCalledSo(t *testing.T) {
	b := newNginxTestbed(t, Options{})
	b.apply(ingressOf("typo", "typo Prefix / a", "whitelist-source-rang=192.0.2.0/24"))
	b.expectAnswers("http://typo/ => 500")
	if warnings := fmt.Sprint(b.Warnings()); !strings.Contains(warnings, "misspelled") {
		t.Error(warnings)
	}
}
