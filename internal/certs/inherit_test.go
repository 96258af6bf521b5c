package certs_test

import (
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"io"
	"net"
	"os"
	"path/filepath"
	"reflect"
	"regexp"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts/internal/certs"
)

var errRevoked, errRefused = errors.New("revoked"), errors.New("refused")

// shakeHands returns the errors of both sides, and closes the connection.
func shakeHands(dialer, acceptor *tls.Config) (dialErr, acceptErr error) {
	near, far := net.Pipe()
	accepted := make(chan error)
	go func() {
		err := tls.Server(far, acceptor).Handshake()
		far.Close()
		accepted <- err
	}()

	// A pipe has no buffer, so a side that sends an alert may wait for the deadline.
	near.SetDeadline(time.Now().Add(time.Second))
	conn := tls.Client(near, dialer)
	dialErr = conn.Handshake()
	io.Copy(io.Discard, conn)
	near.Close()
	return dialErr, <-accepted
}

// tlsSources returns each way to make a configuration, and a function that replaces the contents of all files.
func tlsSources(t *testing.T) (sources map[string]func() *tls.Config, replaceFiles func()) {
	ca, caPEM, _ := authority(t)
	dir, secret := t.TempDir(), rand.Text()
	path := func(name string) string { return filepath.Join(dir, name) }
	replaceFiles = func() {
		cert, key, err := ca.Issue("n", time.Hour)
		secrets := []byte(secret + " " + rand.Text())
		for name, text := range map[string][]byte{"crt": must(cert, err), "key": key, "ca": caPEM, "secret": secrets} {
			must(0, os.WriteFile(path(name), text, 0o600))
		}
	}
	replaceFiles()

	load := func() *tls.Config { return must(certs.Load(path("crt"), path("key"), path("ca"), nil)) }
	return map[string]func() *tls.Config{
		"Load":       load,
		"Clone":      func() *tls.Config { return load().Clone() },
		"own":        func() *tls.Config { return &tls.Config{GetConfigForClient: load().GetConfigForClient} },
		"LoadSecret": func() *tls.Config { return must(certs.LoadSecret("n", path("secret"), nil)) },
		"FromSecret": func() *tls.Config { return must(certs.FromSecret("n", secret)) },
	}, replaceFiles
}

func TestCallersChecksRunOnceForEachConnection(t *testing.T) {
	for _, source := range []string{"Load", "Clone", "own", "LoadSecret", "FromSecret"} {
		synctest.Test(t, func(t *testing.T) {
			sources, replaceFiles := tlsSources(t)
			plain, checked := sources[source](), sources[source]()
			calls, verdicts := 0, [2]error{}
			checked.ClientSessionCache = tls.NewLRUClientSessionCache(1)
			checked.VerifyPeerCertificate = func(_ [][]byte, chains [][]*x509.Certificate) error {
				calls += len(chains)
				return verdicts[0]
			}
			checked.VerifyConnection = func(state tls.ConnectionState) error {
				calls += len(state.VerifiedChains)
				return verdicts[1]
			}

			plainServer, checkedServer := certs.Mutual(plain), certs.Mutual(checked)
			replaceFiles()
			for _, verdicts = range [][2]error{{}, {}, {errRevoked, nil}, {nil, errRevoked}, {}} {
				time.Sleep(2 * time.Second)
				calls = 0
				dialErr, _ := shakeHands(must(certs.Dialling(checked, nil, "n")), plainServer)
				_, acceptErr := shakeHands(must(certs.Dialling(plain, nil, "n")), checkedServer)

				for _, err := range []error{dialErr, acceptErr} {
					err = certs.Opinion(checked, errRefused, err)
					isRevoked := errors.Is(err, errRevoked) && errors.Is(err, errRefused)
					if verdicts == [2]error{} && (err != nil || calls != 4) || verdicts != [2]error{} && !isRevoked {
						t.Errorf("%s with %v: %d calls, %v", source, verdicts, calls, err)
					}
				}
			}
		})
	}
}

func TestChecksOfBothConfigurationsRun(t *testing.T) {
	var ran string
	checking := func(name string) *tls.Config {
		return &tls.Config{
			VerifyConnection:      func(tls.ConnectionState) error { ran += name; return nil },
			VerifyPeerCertificate: func([][]byte, [][]*x509.Certificate) error { ran += name; return nil },
		}
	}

	both := certs.Inherit(checking("a"), checking("b"))
	both.VerifyPeerCertificate(nil, nil)
	both.VerifyConnection(tls.ConnectionState{})
	if ran != "abab" {
		t.Errorf("ran %q", ran)
	}
}

func TestSettingsReachAForeignServer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		sources, _ := tlsSources(t)
		var keys strings.Builder
		for field, set := range map[string]func(*tls.Config){
			"VerifyConnection": func(c *tls.Config) {
				c.VerifyConnection = func(tls.ConnectionState) error { return errRevoked }
			},
			"CurvePreferences": func(c *tls.Config) { c.CurvePreferences = []tls.CurveID{tls.CurveP384} },
			"Time":             func(c *tls.Config) { c.Time = time.Unix(1, 0).UTC },
		} {
			server, client := sources["Load"](), sources["Load"]()
			client.CurvePreferences, client.KeyLogWriter = []tls.CurveID{tls.X25519}, &keys
			set(server)
			if _, err := shakeHands(must(certs.Dialling(client, nil, "n")), server); err == nil {
				t.Errorf("%s has no effect", field)
			}
		}

		if keys.Len() == 0 {
			t.Error("KeyLogWriter has no effect")
		}
	})
}

// A new version of Go may add a field, which Inherit would drop.
func TestEveryFieldIsDocumented(t *testing.T) {
	text := must(os.ReadFile("../../raftstore/tls.go"))
	_, section, _ := strings.Cut(string(text), "# Fields of tls.Config")
	section, _, _ = strings.Cut(section, "\nfunc ")

	for field := range reflect.TypeFor[tls.Config]().Fields() {
		if field.IsExported() && !regexp.MustCompile(`\b`+field.Name+`\b`).MatchString(section) {
			t.Errorf("raftstore.LoadTLS does not say whether %s takes effect", field.Name)
		}
	}
}

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}
