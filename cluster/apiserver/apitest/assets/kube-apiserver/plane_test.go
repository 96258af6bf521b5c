//go:build unix

package main

import (
	"crypto"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"k8s.io/client-go/util/keyutil"

	"github.com/clusterparts/clusterparts/internal/certs"
	"github.com/clusterparts/clusterparts/internal/testing/porttest"
)

// assets has the three programs. Its kube-apiserver is a link to the test, which saves linking a large program.
var assets string

func TestMain(m *testing.M) {
	if filepath.Base(os.Args[0]) == "kube-apiserver" {
		main()
		return
	}

	assets = must(os.MkdirTemp("", "assets"))
	defer os.RemoveAll(assets)

	os.Symlink(must(os.Executable()), assets+"/kube-apiserver")
	build := exec.Command("go", "build", "-ldflags=-w", "-o", assets, "../etcd", "../kubectl")
	if out, err := build.CombinedOutput(); err != nil {
		log.Panicf("%v: %s", err, out)
	}

	m.Run()
}

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

// plane starts the programs with the files and flags that envtest gives them.
type plane struct {
	t             *testing.T
	certDir, temp string
	ca            certs.CA
	env           []string
	etcdPort      string
	port          string
	server        *exec.Cmd
}

func newPlane(t *testing.T, etcdFlags ...string) *plane {
	p := &plane{t: t, certDir: t.TempDir(), temp: t.TempDir()}
	authority := x509.Certificate{Subject: pkix.Name{CommonName: "envtest"}}
	p.ca = must(certs.NewCA(authority, certs.Forever(), must(certs.NewKey()), nil))
	p.writePair("ca", p.ca.Certificate.Raw, p.ca.Key)

	serving := p.issue(x509.Certificate{IPAddresses: []net.IP{net.IPv4(127, 0, 0, 1)}})
	p.writePair("apiserver", serving.Certificate[0], serving.PrivateKey)
	signing := p.issue(x509.Certificate{})
	p.writePair("sa-signer", signing.Certificate[0], signing.PrivateKey)

	_, p.etcdPort = p.start("etcd", "http://127.0.0.1:{port}/health", append([]string{
		"--listen-client-urls=http://127.0.0.1:{port}", "--advertise-client-urls=http://127.0.0.1:{port}",
		"--listen-peer-urls=http://localhost:0", "--data-dir=" + t.TempDir(),
	}, etcdFlags...))
	return p
}

func (p *plane) issue(template x509.Certificate) tls.Certificate {
	key := must(certs.NewKey())
	der := must(p.ca.Sign(template, certs.Forever(), key.Public()))
	return tls.Certificate{Certificate: [][]byte{der}, PrivateKey: key}
}

func (p *plane) writePair(name string, der []byte, key crypto.PrivateKey) {
	p.writeFile(name+".crt", string(certs.EncodeCertificate(der)))
	p.writeFile(name+".key", string(must(keyutil.MarshalPrivateKeyToPEM(key))))
}

func (p *plane) writeFile(name, text string) (path string) {
	path = filepath.Join(p.certDir, name)
	os.WriteFile(path, []byte(text), 0o600)
	return path
}

// startServer returns an administrator.
func (p *plane) startServer(flags ...string) client {
	p.server, p.port = p.start("kube-apiserver", "https://127.0.0.1:{port}/healthz", append([]string{
		"--allow-privileged=true", "--authorization-mode=RBAC", "--bind-address=127.0.0.1", "--secure-port={port}",
		"--cert-dir=" + p.certDir, "--client-ca-file=" + p.certDir + "/ca.crt",
		"--disable-admission-plugins=ServiceAccount", "--etcd-servers=http://127.0.0.1:" + p.etcdPort,
		"--service-account-issuer=https://127.0.0.1:{port}/", "--service-cluster-ip-range=10.0.0.0/24",
		"--service-account-key-file=" + p.certDir + "/sa-signer.crt",
		"--service-account-signing-key-file=" + p.certDir + "/sa-signer.key",
	}, flags...))
	return p.addUser("admin", "system:masters")
}

func (p *plane) start(name, health string, flags []string) (cmd *exec.Cmd, port string) {
	port = fmt.Sprint(porttest.Port(p.t))
	cmd = exec.CommandContext(p.t.Context(), filepath.Join(assets, name))
	for _, flag := range flags {
		cmd.Args = append(cmd.Args, strings.ReplaceAll(flag, "{port}", port))
	}
	cmd.Dir = p.temp
	cmd.Env = append([]string{"TMPDIR=" + p.temp, "HOME=" + p.temp}, p.env...)
	if err := cmd.Start(); err != nil {
		p.t.Fatal(err)
	}
	p.t.Cleanup(func() { cmd.Wait() })

	prober := p.newClient()
	prober.host = strings.ReplaceAll(health, "{port}", port)
	prober.await("", "200 OK")
	return cmd, port
}

type client struct {
	t           *testing.T
	http        *http.Client
	host, token string
	accept      string
}

func (p *plane) newClient(own ...tls.Certificate) client {
	transport := &http.Transport{TLSClientConfig: &tls.Config{RootCAs: p.ca.Pool(), Certificates: own}}
	return client{t: p.t, http: &http.Client{Transport: transport}, host: "https://127.0.0.1:" + p.port}
}

func (p *plane) addUser(name string, groups ...string) client {
	return p.newClient(p.issue(x509.Certificate{Subject: pkix.Name{CommonName: name, Organization: groups}}))
}

// call returns the status and the body, or the error.
func (c client) call(method, path, body string) string {
	request := must(http.NewRequestWithContext(c.t.Context(), method, c.host+path, strings.NewReader(body)))
	request.Header.Set("Accept", c.accept)
	if c.token != "" {
		request.Header.Set("Authorization", "Bearer "+c.token)
	}

	response, err := c.http.Do(request)
	if err != nil {
		return err.Error()
	}
	defer response.Body.Close()

	return response.Status + " " + string(must(io.ReadAll(response.Body)))
}

func (c client) expect(method, path, body, want string) string {
	c.t.Helper()
	got := c.call(method, path, body)
	if !strings.Contains(got, want) {
		c.t.Errorf("%s %s: want %s in %.600s", method, path, want, got)
	}
	return got
}

func (c client) await(path, want string) {
	c.t.Helper()
	for began := time.Now(); ; time.Sleep(20 * time.Millisecond) {
		got := c.call("GET", path, "")
		if strings.Contains(got, want) {
			return
		}
		if time.Since(began) > time.Minute {
			c.t.Fatalf("%s%s: want %s in %s", c.host, path, want, got)
		}
	}
}
