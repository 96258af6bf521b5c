//go:build unix

package main

import (
	"crypto/rand"
	"crypto/rsa"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"fmt"
	"maps"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/go-jose/go-jose/v4"
	"github.com/go-jose/go-jose/v4/jwt"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/testmode"
	"github.com/clusterparts/clusterparts/internal/certs"
	"github.com/clusterparts/clusterparts/internal/testing/porttest"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

const (
	core          = "/api/v1/namespaces/default/"
	created       = "201 Created"
	named         = `{"metadata":{"name":"a"}}`
	privilegedPod = `{"metadata":{"name":"a"},"spec":{"containers":[{"name":"c","image":"i","securityContext":{"privileged":true}}]}}`
)

func TestDefaultsOfEnvtest(t *testing.T) {
	scale.Gate(t)

	p := newPlane(t)
	admin := p.startServer()
	admin.expect("GET", "/api/v1/nodes", "", `"items":[]`)
	admin.expect("POST", core+"pods", privilegedPod, created)
	admin.expect("POST", core+"services",
		`{"metadata":{"name":"a"},"spec":{"clusterIP":"10.0.0.7","ports":[{"port":80}]}}`, created)

	user := p.addUser("ann", "readers")
	user.expect("GET", core+"pods", "", "403 Forbidden")
	admin.expect("POST", "/apis/rbac.authorization.k8s.io/v1/clusterrolebindings", `{"metadata":{"name":"a"},
		"roleRef":{"kind":"ClusterRole","name":"cluster-admin"},"subjects":[{"kind":"Group","name":"readers"}]}`, created)
	user.expect("GET", core+"pods", "", "200 OK")

	p.newClient().expect("GET", core+"pods", "", `User \"system:anonymous\" cannot list`)
	p.newClient(newPlane(t).issue(x509.Certificate{})).expect("GET", core+"pods", "", "401 Unauthorized")
}

func TestTokensHaveTheGivenKeyAndIssuer(t *testing.T) {
	scale.Gate(t)

	p := newPlane(t)
	key := must(rsa.GenerateKey(rand.Reader, 2048)) // as in older versions of envtest
	p.writePair("sa-signer", must(p.ca.Sign(x509.Certificate{}, certs.Forever(), key.Public())), key)

	admin := p.startServer()
	admin.expect("POST", core+"serviceaccounts", named, created)
	answer := admin.expect("POST", core+"serviceaccounts/a/token", "{}", created)

	account := p.newClient()
	account.token = regexp.MustCompile(`eyJ[^"]+`).FindString(answer)
	account.expect("GET", core+"pods", "", "system:serviceaccount:default:a")

	var claims jwt.Claims
	err := must(jwt.ParseSigned(account.token, []jose.SignatureAlgorithm{jose.RS256})).Claims(key.Public(), &claims)
	if err != nil || claims.Issuer != admin.host+"/" {
		t.Error(claims, err)
	}
}

func TestFlagsThatSuitesAdd(t *testing.T) {
	scale.Gate(t)

	p := newPlane(t)
	admin := p.startServer("", "-v", "4", "--advertise-address=127.0.0.1", "--allow-privileged=false",
		"--authorization-mode=AlwaysAllow", "--disable-admission-plugins=NamespaceLifecycle,NodeRestriction",
		"--feature-gates=WatchList=true,AggregatedDiscoveryEndpoint=false", "--runtime-config=apps/v1,api/beta=false",
		"--service-cluster-ip-range=10.7.0.0/16,fd00::/108", "--endpoint-reconciler-type=none",
		"--token-auth-file="+p.writeFile("tokens", "secret,bob,7\n"), "--audit-log-path="+p.certDir+"/audit",
		"--audit-policy-file="+p.writeFile("policy", "rules: [{level: Metadata}]"))

	admin.expect("POST", core+"pods", privilegedPod, "422 Unprocessable")
	admin.expect("POST", "/api/v1/namespaces/missing/configmaps", named, created)
	admin.expect("GET", core+"services/kubernetes", "", `"clusterIP":"10.7.`)
	admin.accept = "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList,application/json"
	admin.expect("GET", "/apis", "", `"APIGroupList"`)

	user := p.newClient()
	user.expect("GET", core+"pods", "", "401 Unauthorized")
	user.token = "secret"
	user.expect("GET", core+"pods/a", "", "404 Not Found")
	if log := must(os.ReadFile(p.certDir + "/audit")); !strings.Contains(string(log), `"username":"bob"`) {
		t.Errorf("the audit log has %s", log)
	}
}

func TestAnExtensionServerInTheSuite(t *testing.T) {
	scale.Gate(t)

	p, proxy := newPlane(t), newPlane(t)
	own := proxy.issue(x509.Certificate{Subject: pkix.Name{CommonName: "front"}})
	proxy.writePair("front", own.Certificate[0], own.PrivateKey)
	flags := []string{
		"--proxy-client-cert-file=" + proxy.certDir + "/front.crt", "--requestheader-allowed-names=front",
		"--proxy-client-key-file=" + proxy.certDir + "/front.key", "--requestheader-username-headers=User-Agent",
		"--requestheader-client-ca-file=" + proxy.certDir + "/ca.crt",
	}
	admin := p.startServer(flags...)
	admin.expect("GET", "/api/v1/namespaces/kube-system/configmaps/extension-apiserver-authentication", "",
		`"requestheader-allowed-names":"[\"front\"]"`)

	extension := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		fmt.Fprintf(w, `{"asked by":%q}`, r.Header.Get("X-Remote-User"))
	}))
	extension.TLS = &tls.Config{ClientAuth: tls.RequireAndVerifyClientCert, ClientCAs: proxy.ca.Pool()}
	extension.StartTLS()
	defer extension.Close()

	admin.expect("POST", core+"services",
		`{"metadata":{"name":"a"},"spec":{"type":"ExternalName","externalName":"localhost"}}`, created)
	admin.expect("POST", "/apis/apiregistration.k8s.io/v1/apiservices", fmt.Sprintf(`{"metadata":{"name":"v1.a.b"},
		"spec":{"group":"a.b","version":"v1","groupPriorityMinimum":1,"versionPriority":1,"insecureSkipTLSVerify":true,
		"service":{"namespace":"default","name":"a","port":%s}}}`, must(url.Parse(extension.URL)).Port()), created)
	admin.await("/apis/a.b/v1/things", `"asked by":"admin"`)

	// Only the proxy may name a user.
	p.newClient(own).expect("GET", core+"pods", "", `User \"Go-http-client`)
	p.newClient(proxy.issue(x509.Certificate{})).expect("GET", core+"pods", "", "401 Unauthorized")
	p.newClient().expect("GET", core+"pods", "", "system:anonymous")
}

func TestAProgramEndsWithItsParent(t *testing.T) {
	scale.Gate(t)

	etcd := client{t: t, http: &http.Client{}, host: "http://" + porttest.Addr(t)}
	parent := exec.CommandContext(t.Context(), "sh", "-c", `"$@" & wait`, "sh",
		assets+"/etcd", "--listen-client-urls="+etcd.host, "--data-dir="+t.TempDir())
	if err := parent.Start(); err != nil {
		t.Fatal(err)
	}
	etcd.await("/health", "200 OK")

	parent.Process.Kill()
	parent.Wait()
	etcd.await("/health", "connection refused")
}

func TestRestartsKeepObjectsAndControllers(t *testing.T) {
	scale.Gate(t)

	const jobs = "/apis/batch/v1/namespaces/default/jobs"
	p := newPlane(t)
	p.env = []string{"APITEST_CONTROLLERS=GarbageCollection,namespaces, Sets,Pods"}
	p.startServer().expect("POST", core+"secrets", `{"metadata":{"name":"a"},"data":{"k":"a2VwdA=="}}`, created)

	for i, signal := range []os.Signal{syscall.SIGTERM, syscall.SIGKILL} {
		p.server.Process.Signal(signal)
		if err := p.server.Wait(); err != nil && signal == syscall.SIGTERM {
			t.Error(err)
		}

		admin := p.startServer()
		admin.expect("GET", core+"secrets/a", "", "a2VwdA==")
		admin.expect("POST", "/api/v1/namespaces", named, created)
		admin.expect("DELETE", "/api/v1/namespaces/a", "", "200 OK")
		admin.await("/api/v1/namespaces/a", "404 Not Found")

		admin.expect("POST", jobs, fmt.Sprintf(`{"metadata":{"name":"j%d"},"spec":{"template":{"spec":{
			"restartPolicy":"Never","containers":[{"name":"c","image":"i"}]}}}}`, i), created)
		admin.await(fmt.Sprint(jobs, "/j", i), `"succeeded":1`)
	}

	p.startServer().expect("GET", core+"pods", "", "refuses to run: opening the cluster") // a second server
	p.env = nil
	p.startServer().expect("GET", core+"pods", "", "etcd's data was written with")

	if left := must(os.ReadDir(p.temp)); len(left) > 0 {
		t.Error("files outside envtest's directories:", left)
	}
}

func TestRefusalsReachTheUser(t *testing.T) {
	scale.Gate(t)

	p := newPlane(t)
	admin := p.startServer("--oidc-client-id=web")
	admin.expect("GET", "/api/v1/namespaces/default", "", "200 OK")
	admin.expect("POST", core+"configmaps", named, "--oidc-client-id=web: is not supported")

	p.env = []string{"APITEST_IGNORE_FLAGS=oidc-client-id"}
	p.startServer("--oidc-client-id=web").expect("POST", core+"configmaps", named, created)
	p.env = []string{"APITEST_CONTROLLERS=Pods,gc"}
	p.startServer().expect("GET", core+"pods", "", "APITEST_CONTROLLERS: gc must be")
	newPlane(t, "--max-request-bytes=1").startServer().expect("GET", core+"pods", "", "etcd: --max-request-bytes")

	for _, name := range []string{"/etcd", "/kube-apiserver"} {
		out, err := exec.Command(assets+name, "--unknown").CombinedOutput()
		if err == nil || !strings.Contains(string(out), "--unknown") {
			t.Errorf("%s with its output attached: %v: %s", name, err, out)
		}

		out, err = exec.Command(assets+name, "--help").CombinedOutput()
		if err != nil || regexp.MustCompile(`(?m)^\s*--`).Match(out) {
			t.Errorf("%s --help: %v: %s", name, err, out)
		}

		for _, word := range []string{"help", "version", "--version"} {
			if out, err := exec.Command(assets+name, word).Output(); err != nil || len(out) == 0 {
				t.Errorf("%s %s: %v: %s", name, word, err, out)
			}
		}
	}
}

func TestValuesAreRefusedByName(t *testing.T) {
	p := newPlane(t)
	for _, flags := range []string{
		"--feature-gates=WatchList=false", "--feature-gates=Unknown=true", "--feature-gates=WatchList=perhaps",
		"--runtime-config=api/all=true", "--runtime-config=apps/v1=false", "--runtime-config=batch/v1beta1",
		"--authorization-mode=Node,RBAC", "--insecure-port=8080", "--service-cluster-ip-range=10.0.0.0/32",
		"--enable-admission-plugins=AlwaysPullImages", "--client-ca-file=missing", "--service-account-issuer=api",
		"--enable-admission-plugins=Priority --disable-admission-plugins=Priority", "stray",
		"--service-account-signing-key-file=" + p.certDir + "/ca.key --service-account-key-file=" + p.certDir + "/apiserver.crt",
		"--audit-log-path=- --audit-policy-file=" + p.writeFile("policy", "rules: [{level: Request}]"),
	} {
		args := strings.Fields(flags)
		name, _, _ := strings.Cut(args[len(args)-1], "=")
		if err := newOptions().parse(args, ""); !strings.Contains(fmt.Sprint(err), name) {
			t.Errorf("%s: %v", flags, err)
		}
	}
}

func TestKubectlHandsOver(t *testing.T) {
	copied, other := t.TempDir(), t.TempDir()
	os.WriteFile(copied+"/kubectl", must(os.ReadFile(assets+"/kubectl")), 0o700)
	os.WriteFile(other+"/kubectl", []byte("#!/bin/sh\necho real \"$@\"; exit 3"), 0o700)

	for last, want := range map[string]string{other: "exit status 3: real get --help", "": "none on PATH"} {
		cmd := exec.Command(assets+"/kubectl", "get", "--help")
		cmd.Env = []string{"PATH=" + assets + ":" + copied + ":" + last}
		out, err := cmd.CombinedOutput()
		if got := fmt.Sprintf("%v: %s", err, out); !strings.Contains(got, want) {
			t.Errorf("want %q in %q", want, got)
		}
	}
}

// Of other modules, hashicorp/raft imports testing.
func TestOwnPackagesDoNotImportTesting(t *testing.T) {
	scale.Gate(t)

	const format = `{{range .Imports}}{{if eq . "testing"}}{{$.ImportPath}}{{end}}{{end}}`
	importers := must(exec.Command("go", "list", "-deps", "-f", format, "../...").Output())
	if strings.Contains(string(importers), "clusterparts") {
		t.Errorf("testing is imported by %s", importers)
	}
}

func TestReferenceHasEachFlagAndPlugin(t *testing.T) {
	page := string(must(os.ReadFile("../../../docs/envtest.md")))
	honoured := slices.Collect(maps.Keys(newOptions().describeFlags().Honoured))
	for _, name := range slices.Concat(honoured, ignoredFlags, slices.Collect(maps.Keys(testmode.Plugins))) {
		if !strings.Contains(page, name+"`") {
			t.Errorf("%s is missing", name)
		}
	}
}
