package image_test

import (
	"encoding/base64"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/container/image"
)

const secret = "s3cr3t"

func basicLogin(w http.ResponseWriter, r *http.Request) http.ResponseWriter {
	if _, password, _ := r.BasicAuth(); password == secret {
		return w
	}
	w.Header().Set("Www-Authenticate", `Basic realm="test"`)
	w.WriteHeader(http.StatusUnauthorized)
	return nil
}

// tokenLogin gives out tokens that are good for ten seconds.
func tokenLogin(w http.ResponseWriter, r *http.Request) http.ResponseWriter {
	token := fmt.Sprint(time.Now().Unix() / 10)
	switch _, password, _ := r.BasicAuth(); {
	case r.URL.Path == "/token" && (password == secret || r.PostFormValue("refresh_token") == secret):
		fmt.Fprintf(w, `{"access_token": %q}`, token)
	case r.Method == http.MethodPost:
		http.Error(w, `{"error": "invalid_grant"}`, http.StatusBadRequest)
	case r.Header.Get("Authorization") == "Bearer "+token:
		return w
	default:
		w.Header().Set("Www-Authenticate",
			`Bearer realm="https://`+r.Host+`/token",service="test",scope="repository:app:pull"`)
		w.WriteHeader(http.StatusUnauthorized)
	}

	return nil
}

func as(credentials ...image.Credential) image.PullOptions {
	return image.PullOptions{Credentials: credentials}
}

var (
	ann      = image.Credential{Registry: "origin.test", Username: "ann", Password: secret}
	bob      = image.Credential{Registry: "origin.test", Username: "bob", Password: secret}
	stranger = image.Credential{Registry: "origin.test", Username: "ann", Password: "guess"}
)

func TestPrivateImageIsServedOnlyToAcceptedCredentials(t *testing.T) {
	for name, login := range map[string]func(http.ResponseWriter, *http.Request) http.ResponseWriter{
		"basic": basicLogin,
		"token": tokenLogin,
	} {
		t.Run(name, func(t *testing.T) {
			inWorld(t, "16m", func(w *world) {
				s := w.open(image.Config{})
				manifest := w.origin.push("app:1", saying("private"))
				w.origin.setIntercept(login)
				wantSaying(w, w.pull(s, "origin.test/app:1",
					as(stranger, image.Credential{Registry: "origin.test", IdentityToken: "expired"}, ann)), "private")
				s.Close()

				s = w.open(image.Config{})
				for _, name := range []string{"origin.test/app:1", "origin.test/app@" + manifest.Digest.String()} {
					wantError(w, w.pullError(s, name, plainly), image.ErrDenied)
					wantError(w, w.pullError(s, name, as(stranger)), image.ErrDenied, "as ann")
					wantError(w, w.pullError(s, name, never), image.ErrDenied)
				}

				// Knowing the digest is not enough, even with a registry of one's own.
				w.addRegistry("own.test").pushManifest("app:1", indexOf(manifest))
				wantError(w, w.pullError(s, "own.test/app:1", plainly), image.ErrNotFound)

				claim := saying("private")
				claim.manifest.Layers[0] = claim.addBlob("", gzipped(tarOf()))
				w.addRegistry("claim.test").push("app:1", claim)
				wantError(w, w.pullError(s, "claim.test/app:1", plainly), image.ErrInvalid)

				w.pull(s, "origin.test/app:1", as(bob))
				w.origin.takeRequests()
				w.pull(s, "origin.test/app:1", as(ann))
				w.pull(s, "origin.test/app:1", as(bob))
				w.wantRequests(w.origin)
				record := string(must(os.ReadFile(must(filepath.Glob(w.dir + "/names/*"))[0])))
				if strings.Contains(record, secret) {
					w.Errorf("the store has the password: %s", record)
				}
			})
		})
	}
}

func TestTokenIsRenewedDuringAPull(t *testing.T) {
	inWorld(t, "16m", func(w *world) {
		text := noise(1, megabyte)
		w.origin.push("app:1", saying(text))
		w.origin.setIntercept(func(w http.ResponseWriter, r *http.Request) http.ResponseWriter {
			if tokenLogin(w, r) == nil {
				return nil
			}
			return afterBytes(400_000, hang)(w, r)
		})

		wantSaying(w, w.pull(w.open(image.Config{}),
			"origin.test/app:1", as(image.Credential{Registry: "origin.test", IdentityToken: secret})), text)
	})
}

func TestCredentialGoesOnlyWhereItBelongs(t *testing.T) {
	inWorld(t, "16m", func(w *world) {
		d, mirror, storage := saying("private"), w.addRegistry("mirror.test"), w.addRegistry("storage.test")
		w.origin.push("app:1", d)
		storage.push("app:1", d)

		for _, other := range []*registry{mirror, storage} {
			other.setIntercept(func(rw http.ResponseWriter, r *http.Request) http.ResponseWriter {
				if r.Header.Get("Authorization") != "" {
					w.Errorf("%s has got a credential", r.Host)
				}
				if other == mirror {
					return basicLogin(rw, r)
				}
				return rw
			})
		}

		w.origin.setIntercept(func(rw http.ResponseWriter, r *http.Request) http.ResponseWriter {
			rw = basicLogin(rw, r)
			if rw != nil && strings.Contains(r.URL.Path, "/blobs/") {
				http.Redirect(rw, r, "https://storage.test"+r.URL.Path+"?signature="+secret,
					http.StatusTemporaryRedirect)
				return nil
			}
			return rw
		})

		s := w.open(image.Config{Mirrors: map[string][]string{"origin.test": {"https://mirror.test"}}})
		wantSaying(w, w.pull(s, "origin.test/app:1", as(ann)), "private")

		w.origin.push("app:2", saying("other"))
		storage.setIntercept(func(http.ResponseWriter, *http.Request) http.ResponseWriter {
			panic(http.ErrAbortHandler)
		})
		if err := w.pullError(s, "origin.test/app:2", as(ann)); err == nil || strings.Contains(err.Error(), secret) {
			w.Errorf("got %v", err)
		}
	})
}

func TestCredentialCoversAsInKubernetes(t *testing.T) {
	inWorld(t, "16m", func(w *world) {
		s := w.open(image.Config{})
		for _, host := range []string{"a.b.test", "registry-1.docker.io"} {
			r := w.addRegistry(host)
			r.push("team/app:1", saying("x"))
			r.setIntercept(basicLogin)
		}

		for _, c := range []struct {
			registry, name string
			isCovered      bool
		}{
			{"a.b.test", "a.b.test/team/app:1", true},
			{"https://A.B.test/v2/", "a.b.test/team/app:1", true},
			{"*.b.test", "a.b.test/team/app:1", true},
			{"a.b.test/team", "a.b.test/team/app:1", true},
			{"a.b.test/team/app", "a.b.test/team/app:1", true},
			{"a.b.test:5000", "a.b.test:5000/team/app:1", true},
			{"https://index.docker.io/v1/", "team/app:1", true},
			{"docker.io", "team/app:1", true},
			{"*.test", "a.b.test/team/app:1", false},
			{"a.b.*", "a.b.test:5000/team/app:1", false},
			{"a.b.test", "a.b.test:5000/team/app:1", false},
			{"a.b.test/te", "a.b.test/team/app:1", false},
			{"", "team/app:1", false},
		} {
			o := as(image.Credential{Registry: c.registry, Username: "ann", Password: secret})
			o.Policy = image.Always
			if err := w.pullError(s, c.name, o); (err == nil) != c.isCovered {
				w.Errorf("%+v: %v", c, err)
			}
		}
	})
}

func inBase64(text string) string { return base64.StdEncoding.EncodeToString([]byte(text)) }

func TestDockerConfig(t *testing.T) {
	bin := t.TempDir()
	check(os.WriteFile(bin+"/docker-credential-test",
		[]byte("#!/bin/sh\nread host\n[ $host = origin.test ] && echo '{\"Username\":\"u\",\"Secret\":\""+secret+
			"\"}'\n"), 0o755))
	t.Setenv("PATH", bin+":"+os.Getenv("PATH"))

	inWorld(t, "16m", func(w *world) {
		path := w.disk + "/config.json"
		s := w.open(image.Config{DockerConfig: path})
		w.origin.push("app:1", saying("x"))
		w.origin.setIntercept(tokenLogin)
		wantError(w, w.pullError(s, "origin.test/app:1", plainly), image.ErrDenied)

		for config, says := range map[string]string{
			`{"auths": {"origin.test": {"auth": "` + inBase64("u:"+secret) + `"}}}`: "",
			`{"credHelpers": {"origin.test": "test"}}`:                              "",
			`{"credsStore": "missing"}`:                                             "docker-credential-missing",
			`{"auths": {"origin.test": {"auth": "` + inBase64(secret) + `"}}}`:      "the entry for origin.test",
			`{"auths": `: path,
		} {
			check(os.WriteFile(path, []byte(config), 0o600))
			err := w.pullError(s, "origin.test/app:1", always)
			if (err == nil) != (says == "") ||
				err != nil && (!strings.Contains(err.Error(), says) || strings.Contains(err.Error(), secret)) {
				w.Errorf("%s: %v", config, err)
			}
		}

		w.pull(s, "origin.test/app:1", never) // what the machine has pulled, everybody may use
	})
}

func TestParsePullSecret(t *testing.T) {
	want := []image.Credential{{Registry: "r.test", Username: "ann", Password: "a:" + secret}}
	for _, text := range []string{
		`{"auths": {"r.test": {"username": "ann", "password": "a:` + secret +
			`", "email": "x"}, "empty.test": {}}, "credsStore": "x"}`,
		"\ufeff" + `{"auths": {"r.test": {"auth": "` + inBase64("ann:a:"+secret) + `"}}}` + "\r\n",
		`{"r.test": {"auth": "` + strings.TrimRight(inBase64("ann:a:"+secret), "=") + `"}}`,
	} {
		if got, err := image.ParsePullSecret([]byte(text)); err != nil || !slices.Equal(got, want) {
			t.Errorf("%s: %v, %v", text, got, err)
		}
	}

	for _, text := range []string{
		"",
		secret,
		`{"auths": []}`,
		`{"r.test": "` + secret + `"}`,
		`{"r.test": {"auth": "` + inBase64(secret) + `"}}`,
		strings.Repeat(" ", megabyte) + "{}",
	} {
		_, err := image.ParsePullSecret([]byte(text))
		if !errors.As(err, new(*clusterparts.FieldError)) || strings.Contains(err.Error(), secret) {
			t.Errorf("%.80s: %v", text, err)
		}
	}

	var printed strings.Builder
	fmt.Fprintf(&printed, "%v %#v %+v", want, want, image.PullOptions{Credentials: want})
	slog.New(slog.NewJSONHandler(&printed, nil)).Info("pulling", "as", want)
	if strings.Contains(printed.String(), secret) {
		t.Error(printed.String())
	}
}

func FuzzParsePullSecret(f *testing.F) {
	f.Add(`{"auths": {"r.test": {"auth": "YTpi"}}}`)
	f.Fuzz(func(t *testing.T, text string) {
		list, err := image.ParsePullSecret([]byte(text))
		if err != nil && (list != nil || !errors.As(err, new(*clusterparts.FieldError))) {
			t.Fatal(list, err)
		}
	})
}
