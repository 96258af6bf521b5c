package image_test

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"io"
	"log"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/container/image"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

func TestSettingsForOneRegistry(t *testing.T) {
	scale.Gate(t)

	origin := &registry{}
	origin.push("team/app:1", saying("private"))
	origin.setIntercept(func(w http.ResponseWriter, r *http.Request) http.ResponseWriter {
		if _, password, _ := r.BasicAuth(); password == "secret" {
			return w
		}
		w.Header().Set("Www-Authenticate", "Basic")
		w.WriteHeader(http.StatusUnauthorized)
		return nil
	})

	// With TLS 1.3 a client may see a broken connection in place of the refusal of its certificate.
	dir := newDisk(t, "16m")
	server := httptest.NewUnstartedServer(origin)
	server.TLS = &tls.Config{ClientAuth: tls.RequireAnyClientCert, MaxVersion: tls.VersionTLS12}
	server.Config.ErrorLog = log.New(io.Discard, "", 0)
	server.StartTLS()
	t.Cleanup(server.Close)

	host := server.Listener.Addr().String()
	roots := x509.NewCertPool()
	roots.AddCert(server.Certificate())
	both := &tls.Config{RootCAs: roots, Certificates: server.TLS.Certificates}
	withTLS := map[string]*tls.Config{host: both}
	logins := []image.Credential{
		{Registry: host, Username: "all", Password: "wrong"},
		{Registry: host + "/team", Username: "team", Password: "secret"},
	}

	for _, try := range []struct {
		cfg  image.Config
		want string
	}{
		{image.Config{TLS: map[string]*tls.Config{"other.test": both}}, "set the CA for this registry"},
		{image.Config{TLS: map[string]*tls.Config{host: {RootCAs: roots}}}, "wants a client certificate"},
		{image.Config{TLS: withTLS}, "set a username and a password"},
		{image.Config{TLS: withTLS, Credentials: logins[:1]}, "401"},
		{image.Config{TLS: withTLS, Credentials: logins}, ""},
	} {
		try.cfg.Dir = dir + "/images"
		s := open(t, try.cfg)

		img, err := s.Pull(t.Context(), host+"/team/app:1", image.PullOptions{})
		if try.want == "" {
			check(err)
			wantSaying(t, img, "private")
		} else if err == nil || !strings.Contains(err.Error(), try.want) || strings.Contains(err.Error(), "Config.") {
			t.Errorf("got %v; want an error with %q", err, try.want)
		}

		check(s.Close())
	}
}

func TestInvalidSettingsForARegistry(t *testing.T) {
	for path, cfg := range map[string]image.Config{
		`TLS["https://r.test"]`:   {TLS: map[string]*tls.Config{"https://r.test": {}}},
		`TLS["r.test"]`:           {TLS: map[string]*tls.Config{"r.test": nil}},
		"Transport":               {TLS: map[string]*tls.Config{"r.test": {}}, Transport: withoutTLS{}},
		"Credentials[0].Password": {Credentials: []image.Credential{{Registry: "r.test", Username: "a"}}},
	} {
		cfg.Dir = t.TempDir()
		_, err := image.Open(cfg)
		if bad, ok := errors.AsType[*clusterparts.FieldError](err); !ok || bad.Path != path {
			t.Errorf("%s: %v", path, err)
		}
	}
}

// withoutTLS is a network whose hosts speak only plain HTTP.
type withoutTLS struct{ plain http.RoundTripper }

func (n withoutTLS) RoundTrip(r *http.Request) (*http.Response, error) {
	switch {
	case r.URL.Host == "unreachable.test":
		return nil, &net.DNSError{Err: "no such host", Name: r.URL.Host}
	case r.URL.Scheme == "https":
		return nil, tls.RecordHeaderError{RecordHeader: [5]byte([]byte("HTTP/"))}
	}
	return n.plain.RoundTrip(r)
}

func TestMistypedTagIsReportedAsSuch(t *testing.T) {
	inWorld(t, "16m", func(w *world) {
		pullWith := func(name string, mirrors ...string) error {
			s := open(w, image.Config{
				Dir:       w.dir,
				Transport: withoutTLS{w.transport},
				Mirrors:   map[string][]string{"*": mirrors},
			})
			defer s.Close()

			return w.pullError(s, name, plainly)
		}

		wantError(w, pullWith("origin.test/app:typo"), http.ErrSchemeMismatch, "set plainHTTP for this registry")

		err := pullWith("origin.test/app:typo", "http://origin.test")
		wantError(w, err, image.ErrNotFound, "404")
		if strings.Contains(err.Error(), "TLS") {
			w.Error(err)
		}

		err = pullWith("unreachable.test/app:typo", "http://origin.test")
		if !strings.Contains(err.Error(), "from a mirror: not found") || !errors.As(err, new(*net.DNSError)) {
			w.Error(err)
		}
	})
}
