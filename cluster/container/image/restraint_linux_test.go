package image_test

import (
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/cluster/container/image"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

type intercept = func(http.ResponseWriter, *http.Request) http.ResponseWriter

// after delays each answer, so that pulls overlap.
func after(delay time.Duration, next intercept) intercept {
	return func(w http.ResponseWriter, r *http.Request) http.ResponseWriter {
		time.Sleep(delay)
		if next == nil {
			return w
		}
		return next(w, r)
	}
}

func answering(status int, header ...string) intercept {
	return func(w http.ResponseWriter, _ *http.Request) http.ResponseWriter {
		for pair := range slices.Chunk(header, 2) {
			w.Header().Set(pair[0], pair[1])
		}
		w.WriteHeader(status)
		return nil
	}
}

func redirectingTo(base string) intercept {
	return func(w http.ResponseWriter, r *http.Request) http.ResponseWriter {
		http.Redirect(w, r, base+r.URL.Path, http.StatusTemporaryRedirect)
		return nil
	}
}

// pullTogether begins the pulls a millisecond apart.
func (w *world) pullTogether(s *image.Store, name string, options ...image.PullOptions) []error {
	errs := make([]error, len(options))
	var pulls sync.WaitGroup
	for i, o := range options {
		pulls.Go(func() { errs[i] = w.pullError(s, name, o) })
		time.Sleep(time.Millisecond)
	}

	pulls.Wait()
	return errs
}

func tenTimes(o image.PullOptions) []image.PullOptions {
	return slices.Repeat([]image.PullOptions{o}, 10)
}

func (w *world) wantManifestRequests(want ...string) {
	w.Helper()
	isOther := func(request string) bool { return !strings.Contains(request, "/manifests/") }
	got := slices.DeleteFunc(w.origin.takeRequests(), isOther)
	if !slices.Equal(got, want) {
		w.Errorf("the registry has had %q, want %q", got, want)
	}
}

func TestTenPullsOfANameAreOne(t *testing.T) {
	inWorld(t, "16m", func(w *world) {
		s := w.open(image.Config{})
		w.origin.push("app:1", saying("one"))
		w.origin.setIntercept(after(time.Second, nil))

		var reports atomic.Int32
		waiting := image.PullOptions{Progress: func(image.Progress) { reports.Add(1) }}
		check(errors.Join(w.pullTogether(s, "origin.test/app:1", append(tenTimes(plainly), waiting)...)...))
		w.wantManifestRequests("GET /v2/app/manifests/1")
		if reports.Load() == 0 || s.Stats().Pulls != 1 {
			w.Errorf("a pull that waits has had %d reports; %+v", reports.Load(), s.Stats())
		}

		check(errors.Join(w.pullTogether(s, "origin.test/app:1", tenTimes(always)...)...))
		w.wantRequests(w.origin, "HEAD /v2/app/manifests/1")
	})
}

func TestAlwaysTakesNoLookupFromBeforeItsCall(t *testing.T) {
	inWorld(t, "16m", func(w *world) {
		s := w.open(image.Config{})
		w.origin.push("app:1", saying("old"))
		w.origin.setIntercept(after(time.Second, nil))

		var first sync.WaitGroup
		first.Go(func() { check(w.pullError(s, "origin.test/app:1", always)) })
		time.Sleep(1500 * time.Millisecond)
		w.origin.push("app:1", saying("new"))
		wantSaying(w, w.pull(s, "origin.test/app:1", always), "new")
		first.Wait()
	})
}

func TestPullsThatWaitBorrowNeitherCredentialsNorRefusals(t *testing.T) {
	for _, policy := range []image.Policy{image.IfNotPresent, image.Always} {
		inWorld(t, "16m", func(w *world) {
			w.origin.push("app:1", saying("private"))
			w.origin.setIntercept(after(time.Second, basicLogin))

			options := []image.PullOptions{as(stranger), as(ann), as(stranger), plainly, as(ann), as(bob)}
			for i := range options {
				options[i].Policy, options[i].Backoff = policy, true
			}

			errs := w.pullTogether(w.open(image.Config{}), "origin.test/app:1", options...)
			for i, isDenied := range []bool{true, false, true, true, false, false} {
				if errors.Is(errs[i], image.ErrDenied) != isDenied || !isDenied && errs[i] != nil {
					w.Errorf("%s, pull %d: %v", policy, i, errs[i])
				}
			}
		})
	}
}

func TestBackoffDoublesUntilTheCredentialsChange(t *testing.T) {
	inWorld(t, "16m", func(w *world) {
		s, start := w.open(image.Config{}), time.Now()
		w.origin.push("app:1", saying("private"))

		var mu sync.Mutex
		var logins []int
		w.origin.setIntercept(func(rw http.ResponseWriter, r *http.Request) http.ResponseWriter {
			mu.Lock()
			defer mu.Unlock()
			if _, _, has := r.BasicAuth(); has {
				logins = append(logins, int(time.Since(start).Seconds()))
			}
			return basicLogin(rw, r)
		})

		wrong := image.PullOptions{Credentials: []image.Credential{stranger}, Backoff: true}
		for second := range 1000 {
			err := w.pullError(s, "origin.test/app:1", wrong)
			wantError(w, err, image.ErrDenied, "as ann", "401")
			if pause, _ := errors.AsType[*image.BackoffError](err); pause.Repeated == slices.Contains(logins, second) {
				w.Fatalf("second %d: %+v", second, pause)
			}
			time.Sleep(time.Second)
		}

		if want := []int{0, 10, 30, 70, 150, 310, 610, 910}; !slices.Equal(logins, want) {
			w.Errorf("logins at %v s, want %v", logins, want)
		}

		w.pull(s, "origin.test/app:1", image.PullOptions{Credentials: []image.Credential{ann}, Backoff: true})
	})
}

func TestRegistryIsLeftAloneForAsLongAsItAsks(t *testing.T) {
	scale.Gate(t)

	const date = "Mon, 02 Jan 2006 15:0%d:00 GMT" // far from the store's clock
	for name, c := range map[string]struct {
		answer intercept
		pause  time.Duration
	}{
		"seconds":  {answering(429, "Retry-After", "600"), 10 * time.Minute},
		"date":     {answering(429, "Date", fmt.Sprintf(date, 1), "Retry-After", fmt.Sprintf(date, 4)), 3 * time.Minute},
		"for ever": {answering(429, "Retry-After", "99999999999999999999999"), 15 * time.Minute},
		"no time":  {answering(429), 10 * time.Second},
		"nonsense": {answering(429, "Retry-After", "-5"), 10 * time.Second},
		"503":      {answering(503, "Retry-After", "60"), time.Minute},
	} {
		t.Run(name, func(t *testing.T) {
			inWorld(t, "16m", func(w *world) {
				s, until := w.open(image.Config{}), time.Now().Add(c.pause)
				w.origin.push("app:1", saying("one"))
				w.origin.setIntercept(c.answer)

				err := w.pullError(s, "origin.test/app:1", plainly)
				if pause, _ := errors.AsType[*image.BackoffError](err); pause == nil || !pause.Until.Equal(until) {
					w.Fatalf("got %v, %+v", err, pause)
				}

				w.origin.setIntercept(nil)
				w.addRegistry("other.test").push("app:1", saying("other"))
				w.pull(s, "other.test/app:1", plainly)
				for time.Until(until) > 6*time.Second {
					err := w.pullError(s, "origin.test/another:1", plainly)
					if err == nil || !strings.Contains(err.Error(), "origin.test answers") {
						w.Fatalf("got %v", err)
					}
					time.Sleep(time.Second)
				}

				w.wantRequests(w.origin, "GET /v2/app/manifests/1")
				time.Sleep(time.Until(until))
				w.pull(s, "origin.test/app:1", plainly)
			})
		})
	}
}

func TestAccountThatIsLimitedHoldsUpNoOther(t *testing.T) {
	inWorld(t, "16m", func(w *world) {
		s := w.open(image.Config{})
		w.origin.push("app:1", saying("one"))
		w.origin.setIntercept(func(rw http.ResponseWriter, r *http.Request) http.ResponseWriter {
			if user, _, _ := r.BasicAuth(); user == ann.Username {
				return answering(429, "Retry-After", "600")(rw, r)
			}
			return basicLogin(rw, r)
		})

		wantError(w, w.pullError(s, "origin.test/app:1", as(ann)), image.ErrRateLimited)
		w.pull(s, "origin.test/app:1", as(bob))
	})
}

func TestRedirectEarnsNoPauseForTheMachinesLogin(t *testing.T) {
	inWorld(t, "16m", func(w *world) {
		s := w.open(image.Config{Credentials: []image.Credential{ann}})
		w.addRegistry("other.test").setIntercept(redirectingTo("https://origin.test"))
		w.origin.push("app:1", saying("one"))

		w.origin.setIntercept(answering(429, "Retry-After", "600"))
		wantError(w, w.pullError(s, "other.test/app:1", plainly), image.ErrRateLimited)

		w.origin.setIntercept(basicLogin)
		w.pull(s, "origin.test/app:1", plainly)
	})
}

func TestShortRetryAfterIsAwaitedAlsoFromATokenServer(t *testing.T) {
	inWorld(t, "16m", func(w *world) {
		start := time.Now()
		w.origin.push("app:1", saying("one"))
		w.origin.setIntercept(func(rw http.ResponseWriter, r *http.Request) http.ResponseWriter {
			if r.URL.Path == "/token" && time.Since(start) < 3*time.Second {
				return answering(429, "Retry-After", "3")(rw, r)
			}
			return tokenLogin(rw, r)
		})

		w.pull(w.open(image.Config{}), "origin.test/app:1", as(ann))
		if took := time.Since(start); took != 3*time.Second {
			w.Errorf("it took %v", took)
		}
	})
}

func TestRedirectToAHostThatWantsAnAnonymousToken(t *testing.T) {
	inWorld(t, "16m", func(w *world) {
		target := w.addRegistry("target.test")
		target.push("app:1", saying("public"))
		w.origin.setIntercept(func(rw http.ResponseWriter, r *http.Request) http.ResponseWriter {
			if basicLogin(rw, r) == nil {
				return nil
			}
			return redirectingTo("https://target.test")(rw, r)
		})

		target.setIntercept(func(rw http.ResponseWriter, r *http.Request) http.ResponseWriter {
			if _, _, has := r.BasicAuth(); has {
				w.Error("the target has got the origin's credential")
			}
			if r.URL.Path == "/token" {
				r.SetBasicAuth("anybody", secret)
			}
			return tokenLogin(rw, r)
		})

		wantSaying(w, w.pull(w.open(image.Config{}), "origin.test/app:1", as(ann)), "public")
	})
}

func TestImageBehindARedirectStaysPrivate(t *testing.T) {
	scale.Gate(t)

	carl := image.Credential{Registry: "target.test", Username: "carl", Password: secret}
	wrong := image.Credential{Registry: "target.test", Username: "carl", Password: "guess"}

	for _, redirected := range []string{"/v2/", "/blobs/"} {
		inWorld(t, "16m", func(w *world) {
			s, d, target := w.open(image.Config{}), saying("private"), w.addRegistry("target.test")
			w.origin.push("app:1", d)
			target.push("app:1", d)
			target.setIntercept(tokenLogin)
			w.origin.setIntercept(func(rw http.ResponseWriter, r *http.Request) http.ResponseWriter {
				if r.Header.Get("Authorization") != "" {
					w.Error("the origin has got the target's credential")
				}
				if !strings.Contains(r.URL.Path, redirected) {
					return rw
				}
				return redirectingTo("https://target.test")(rw, r)
			})

			wantSaying(w, w.pull(s, "origin.test/app:1", as(wrong, carl)), "private")
			again := as(carl)
			again.Policy = image.Always
			w.pull(s, "origin.test/app:1", again)
			for _, o := range []image.PullOptions{plainly, as(wrong), as(ann), never} {
				wantError(w, w.pullError(s, "origin.test/app:1", o), image.ErrDenied)
			}

			w.origin.takeRequests()
			w.pull(s, "origin.test/app:1", as(carl))
			w.wantRequests(w.origin)
		})
	}
}

func TestRedirectGetsNoCredentialWithoutTLSOrOutsideARegistry(t *testing.T) {
	for _, base := range []string{"http://target.test", "https://target.test/admin"} {
		inWorld(t, "16m", func(w *world) {
			w.origin.setIntercept(redirectingTo(base))
			target := w.addRegistry("target.test")
			target.setIntercept(func(rw http.ResponseWriter, r *http.Request) http.ResponseWriter {
				if r.Header.Get("Authorization") != "" {
					w.Errorf("%s has got a credential", base)
				}
				return basicLogin(rw, r)
			})

			own := image.Credential{Registry: "target.test", Username: "carl", Password: secret}
			s := w.open(image.Config{Credentials: []image.Credential{own}})
			wantError(w, w.pullError(s, "origin.test/app:1", as(own)), image.ErrDenied)
		})
	}
}
