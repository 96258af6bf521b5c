package conformance

import (
	"crypto/tls"
	"fmt"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/internal/certs"
	"github.com/clusterparts/clusterparts/internal/testing/porttest"
)

// apiServer is a kube-apiserver that has become ready.
type apiServer struct {
	*process
	url, ca    string
	readyAfter time.Duration
	http       *http.Client
}

func startAPIServer(t *testing.T, endpoints ...string) *apiServer {
	dir, addr, ca := t.TempDir(), porttest.Addr(t), must(certs.NewAuthority("ca", time.Hour))
	write := func(name string, content []byte) string {
		path := filepath.Join(dir, name)
		return must(path, os.WriteFile(path, content, 0o600))
	}

	caCert, _, _ := ca.PEM()
	cert, key, err := ca.Issue("apiserver", time.Hour, "127.0.0.1")
	certFile, keyFile := write("cert", cert), write("key", must(key, err))
	_, port, _ := net.SplitHostPort(addr)
	s := &apiServer{url: "https://" + addr, ca: write("ca", caCert), http: &http.Client{
		Transport: &http.Transport{TLSClientConfig: &tls.Config{RootCAs: ca.Pool()}}, Timeout: 5 * time.Second,
	}}
	began := time.Now()
	s.process = startProcess(t, filepath.Join(os.Getenv(toolsEnv), "kube-apiserver"),
		"--etcd-servers="+strings.Join(endpoints, ","),
		"--bind-address=127.0.0.1", "--advertise-address=192.0.2.1", "--secure-port="+port,
		"--service-cluster-ip-range=10.0.0.0/24",
		"--tls-cert-file="+certFile, "--tls-private-key-file="+keyFile, "--service-account-issuer=https://issuer.test",
		"--service-account-key-file="+certFile, "--service-account-signing-key-file="+keyFile,
		"--authorization-mode=RBAC",
		"--token-auth-file="+write("tokens", []byte("token,admin,1,system:masters\n")))

	eventually(t, "kube-apiserver is ready", func() bool {
		if strings.Contains(s.String(), `"command failed"`) {
			t.Fatal("kube-apiserver has ended")
		}
		return s.isReady()
	})

	s.readyAfter = time.Since(began)
	return s
}

func (s *apiServer) isReady() bool {
	request := must(http.NewRequest(http.MethodGet, s.url+"/readyz", nil))
	request.Header.Set("Authorization", "Bearer token")
	response, err := s.http.Do(request)
	if err != nil {
		time.Sleep(40 * time.Millisecond)
		return false
	}
	return response.Body.Close() == nil && response.StatusCode == http.StatusOK
}

func TestKubeAPIServerOutlastsTheLeader(t *testing.T) {
	if os.Getenv(toolsEnv) == "" {
		t.Skip("only by night, since kube-apiserver takes many minutes to compile: see " + toolsEnv)
	}

	c := startProcessCluster(t)
	s, kubectl := startAPIServer(t, c.endpoints...), filepath.Join(os.Getenv(toolsEnv), "kubectl")
	arguments := func(line string) []string {
		connection := []string{
			"--server", s.url, "--certificate-authority", s.ca, "--token", "token", "--kubeconfig", os.DevNull,
			"--cache-dir", c.dir,
		}
		return append(connection, strings.Fields(line)...)
	}

	expect := func(line, stdin, pattern string) {
		t.Helper()
		expectOutput(t, pattern, stdin, kubectl, arguments(line)...)
	}

	expect("create deployment web --image web:1", "", `created\n$`)
	watch := startProcess(t, kubectl, arguments("get deployments --watch --output-watch-events")...)
	watch.awaitOutput(t, "ADDED")
	expect("scale deployment web --replicas 3", "", `scaled\n$`)
	watch.awaitOutput(t, "0/3")

	var manifests string
	for i := range 50 {
		manifests += fmt.Sprintf(
			"---\n{apiVersion: v1, kind: ConfigMap, metadata: {name: c%d, labels: {app: web}}, data: {k: v}}\n", i,
		)
	}

	expect("apply --server-side -f -", manifests, `^(configmap/c\d+ serverside-applied\n){50}$`)

	leader, _ := c.findLeader()
	c.nodes[leader].kill()
	killed := time.Now()
	eventually(t, "kube-apiserver is ready again", s.isReady)
	expect("scale deployment web --replicas 5", "", `scaled\n$`)
	t.Logf("ready %v after its start; ready, and a write done, %v after the leader was killed",
		s.readyAfter, time.Since(killed))
	if time.Since(killed) > 10*time.Second {
		t.Error("that is too late")
	}

	watch.awaitOutput(t, "0/5")
	expect("delete deployment web", "", `deleted.*\n$`)
	watch.awaitOutput(t, "DELETED")

	s.kill() // its cache must not stand in for the store
	s = startAPIServer(t, c.endpoints...)
	expect("get configmaps,deployments -l app=web -o name --chunk-size 20", "", `^(configmap/c\d+\n){50}$`)
}
