package shards_test

import (
	"bytes"
	"context"
	"crypto/rand"
	"fmt"
	"io"
	"net/http"
	"net/http/httputil"
	"net/url"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/shards"
)

// startRouting starts a process whose handler calls Route after before, with the request's own context.
func (l *lab) startRouting(name string, settings processSettings, before, after http.HandlerFunc) *process {
	p := l.startProcess(name, settings, func(context.Context, *process, *shards.Held) error { return nil })
	p.server.Handler = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if before != nil {
			before(w, r)
		}
		if _, ok := p.Route(r.Context(), w, r, "k"); ok {
			after(w, r)
		}
	})
	return p
}

func TestWhatIsForwardedEndsWithItsOwnerUnlessItIsFinishing(t *testing.T) {
	large := make([]byte, 8<<20)
	handle := func(w http.ResponseWriter, r *http.Request) {
		switch r.URL.Path {
		case "/heartbeats":
			for retry.Sleep(r.Context(), 100*time.Millisecond) {
				fmt.Fprintln(w, "alive")
				w.(http.Flusher).Flush()
			}
		case "/silent":
			<-r.Context().Done()
		case "/download":
			w.Write(large)
		case "/upgrade":
			upgrade(w, r)
		}
	}

	for _, path := range []string{"/heartbeats", "/silent", "/upgrade", "/download"} {
		isCut := path != "/download"
		t.Run(path, func(t *testing.T) {
			inLab(t, 1, func(l *lab) {
				a := l.startRouting("a", processSettings{}, nil, handle)
				front := l.startRouting("b", processSettings{isRouter: true}, nil, nil)
				l.settle(a)
				time.AfterFunc(time.Second, func() { l.Leader().Delete(l.Context(), "/shards/g/owners/0") })

				began := time.Now()
				var body io.ReadCloser
				if path == "/upgrade" {
					body = l.openUpgraded(front.url + path)
				} else {
					response, err := l.browser(1).Get(front.url + path)
					l.check(err)
					defer response.Body.Close()
					body = response.Body
				}

				if !isCut {
					time.Sleep(time.Minute) // the client is slow
				}
				got, err := io.ReadAll(body)
				if took := time.Since(began); isCut && took > 7*time.Second || !isCut && len(got) != len(large) {
					l.Errorf("after %v it has ended with %d bytes and %v", took, len(got), err)
				}
			})
		})
	}
}

func TestARequestLeavesAnOwnerThatIsPaused(t *testing.T) {
	inLab(t, 1, func(l *lab) {
		a := l.startProcess("a", processSettings{}, serving(nil))
		a.server.Handler = http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) { <-r.Context().Done() })
		front := l.startProcess("b", processSettings{isRouter: true}, nil)
		l.settle(a)

		defer l.Heal()
		for _, name := range l.Names() {
			l.Cut("a", name)
		}

		began := time.Now()
		if status, text := post(l.browser(1), front.url, nil); status != 502 || time.Since(began) > 11*time.Second {
			l.Errorf("after %v: %d %s", time.Since(began), status, text)
		}
	})
}

func TestASenderThatLagsFindsTheNewOwner(t *testing.T) {
	// At the first time the old owner still runs, and at the second its port is closed.
	for _, after := range []time.Duration{50 * time.Millisecond, 250 * time.Millisecond} {
		inLab(t, 1, func(l *lab) {
			f := func(ctx context.Context, p *process, held *shards.Held) error {
				held.Serve(ctx, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
					body, _ := io.ReadAll(r.Body)
					fmt.Fprintf(w, "%s %s", p.name, body)
				}))
				time.Sleep(100 * time.Millisecond)
				return nil
			}
			a := l.startProcess("a", processSettings{}, f)
			l.settle(a)
			l.settle(a, l.startProcess("b", processSettings{}, f))

			front := l.startProcess("front", processSettings{isRouter: true}, nil)
			for _, name := range l.Names() {
				l.Delay(name, "front", 400*time.Millisecond)
			}

			a.stop()
			time.Sleep(after)
			if status, text := post(l.browser(1), front.url, strings.NewReader("hello")); text != "b hello" {
				l.Errorf("%v after the stop: %d %s", after, status, text)
			}
			l.check(a.shutDown())
		})
	}
}

// The owner has had no request for a while, and its function returns at once.
func TestAnIdleOwnerStaysUntilTheSendersKnowOfItsStop(t *testing.T) {
	for keepFor, want := range map[time.Duration]int{0: http.StatusOK, time.Minute: http.StatusServiceUnavailable} {
		t.Run(fmt.Sprint("KeepFor ", keepFor), func(t *testing.T) {
			inLab(t, 1, func(l *lab) {
				f := serving(func(http.ResponseWriter, *http.Request) {})
				a := l.startProcess("a", processSettings{member: shards.Member{KeepFor: keepFor}}, f)
				l.settle(a)
				l.settle(a, l.startProcess("b", processSettings{}, f))

				front := l.startProcess("front", processSettings{isRouter: true}, nil)
				for _, name := range append(l.Names(), "a") {
					l.Delay(name, "front", 50*time.Millisecond)
				}
				if status, text := post(l.browser(1), front.url, nil); status != http.StatusOK {
					l.Fatalf("before the stop: %d %s", status, text)
				}
				time.Sleep(time.Second)

				a.stop()
				time.Sleep(25 * time.Millisecond)
				if status, text := post(l.browser(1), front.url, nil); status != want {
					l.Errorf("during the stop: %d %s", status, text)
				}
				l.check(a.shutDown())
			})
		})
	}
}

func TestAForwardedStreamHoldsUpNoShutdown(t *testing.T) {
	inLab(t, 1, func(l *lab) {
		l.settle(l.startProcess("a", processSettings{}, serving(func(w http.ResponseWriter, r *http.Request) {
			w.Header().Set("Content-Type", "text/event-stream")
			w.(http.Flusher).Flush()
			<-r.Context().Done()
		})))

		front := l.startProcess("b", processSettings{isRouter: true}, nil)
		response, err := l.browser(1).Get(front.url)
		l.check(err)
		defer response.Body.Close()

		began := time.Now()
		if err := front.shutDown(); err != nil || time.Since(began) > 2*time.Second {
			l.Errorf("after %v: %v", time.Since(began), err)
		}
	})
}

type countingTransport struct {
	http.RoundTripper
	requests *atomic.Int32
}

func (t countingTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	t.requests.Add(1)
	return t.RoundTripper.RoundTrip(r)
}

func TestHTTP2ReachesAnOwnerThatLacksItThroughTheWrapper(t *testing.T) {
	inLab(t, 1, func(l *lab) {
		var served, wrapped atomic.Int32
		handle := func(w http.ResponseWriter, r *http.Request) {
			served.Add(1)
			fmt.Fprint(w, r.Proto)
		}
		l.settle(l.startProcess("a", processSettings{lacksH2C: true}, serving(handle)))

		wrap := func(t http.RoundTripper) http.RoundTripper { return countingTransport{t, &wrapped} }
		front := l.startProcess("b", processSettings{isRouter: true, config: shards.Config{WrapTransport: wrap}}, nil)
		for range 2 {
			if status, text := post(l.browser(2), front.url, nil); text != "HTTP/1.1" {
				l.Errorf("%d %s", status, text)
			}
		}

		if served.Load() != 2 || wrapped.Load() != 2 || front.Stats().Forwarded != 2 {
			l.Errorf("%d are served, and %d wrapped; %+v", served.Load(), wrapped.Load(), front.Stats())
		}
	})
}

func TestHTTP2IsForwardedOverTLS(t *testing.T) {
	inLab(t, 1, func(l *lab) {
		secure, err := raftstore.SecretTLS("member", rand.Text())
		l.check(err)
		secure.ServerName = "member"

		serve := func(host string) (*shards.Group, string) {
			transport := l.transport(host)
			transport.TLSClientConfig = secure.Clone()
			config := shards.Config{Name: "g", Shards: 1, Transport: transport}
			group, err := shards.Open(l.Context(), l.Leader(), config)
			l.check(err)
			l.Cleanup(func() { group.Close() })

			listener, err := l.Network(host).Listen(l.Context(), "tcp", ":443")
			l.check(err)
			server := &http.Server{TLSConfig: secure.Clone()}
			server.Handler = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				if _, ok := group.Route(r.Context(), w, r, "k"); ok {
					fmt.Fprint(w, r.Proto, " ", r.ContentLength)
				}
			})
			go server.ServeTLS(listener, "", "")
			l.Cleanup(func() { server.Close() })
			return group, listener.Addr().String()
		}

		owner, addr := serve("a")
		l.own(&site{Group: owner}, addr)
		_, front := serve("b")

		browser := l.transport("browser")
		browser.TLSClientConfig, browser.ForceAttemptHTTP2 = secure.Clone(), true
		if status, text := post(&http.Client{Transport: browser}, "https://"+front, nil); text != "HTTP/2.0 0" {
			l.Errorf("%d %s", status, text)
		}
	})
}

func TestABodyThatWasReadIsAnErrorAndAnEmptyOneIsNot(t *testing.T) {
	read := func(w http.ResponseWriter, r *http.Request) {
		r.Body = http.MaxBytesReader(w, r.Body, 100)
		io.ReadAll(r.Body)
	}
	putBack := func(_ http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		r.Body, r.ContentLength = io.NopCloser(bytes.NewReader(body)), int64(len(body))
	}
	chunked := func(text string) io.Reader { return io.MultiReader(strings.NewReader(text)) }

	for name, test := range map[string]struct {
		before http.HandlerFunc
		body   func() io.Reader
		status int
		text   string
	}{
		"read, with a length": {read, func() io.Reader { return strings.NewReader("hello") }, 500, ""},
		"read, in chunks":     {read, func() io.Reader { return chunked("hello") }, 500, ""},
		"put back":            {putBack, func() io.Reader { return chunked("hello") }, 200, "hello"},
		"put back, empty":     {putBack, func() io.Reader { return chunked("") }, 200, ""},
		"empty, in chunks":    {nil, func() io.Reader { return chunked("") }, 200, ""},
	} {
		t.Run(name, func(t *testing.T) {
			inLab(t, 1, func(l *lab) {
				echoBody := func(w http.ResponseWriter, r *http.Request) { io.Copy(w, r.Body) }
				l.settle(l.startRouting("a", processSettings{}, test.before, echoBody))
				front := l.startRouting("b", processSettings{isRouter: true}, test.before, nil)

				for _, version := range []int{1, 2} {
					status, text := post(l.browser(version), front.url, test.body())
					if status != test.status || status == 200 && text != test.text {
						l.Errorf("HTTP %d: %d %s", version, status, text)
					}
				}
			})
		})
	}
}

func TestOneShardedServiceCallsAnother(t *testing.T) {
	inLab(t, 1, func(l *lab) {
		var inner [2]string
		for i, host := range []string{"x", "y"} {
			config := shards.Config{Name: "inner", Shards: 1, Transport: l.transport(host)}
			group, err := shards.Open(l.Context(), l.Leader(), config)
			l.check(err)
			l.Cleanup(func() { group.Close() })

			p := l.startProcess(host, processSettings{isRouter: true}, nil)
			p.server.Handler = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				if _, ok := group.Route(r.Context(), w, r, "k"); ok {
					fmt.Fprint(w, "served")
				}
			})
			inner[i] = strings.TrimPrefix(p.url, "http://")
			if i == 0 {
				l.own(&site{Group: group}, inner[0])
			}
		}

		proxy := httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: inner[1]})
		proxy.Transport = l.transport("a")
		l.settle(l.startRouting("a", processSettings{}, nil, proxy.ServeHTTP))
		front := l.startRouting("b", processSettings{isRouter: true}, nil, nil)
		if status, text := post(l.browser(1), front.url, nil); text != "served" {
			l.Errorf("%d %s", status, text)
		}
	})
}

func TestAStreamThatBeginsDuringAShutdownEndsToo(t *testing.T) {
	inLab(t, 1, func(l *lab) {
		l.settle(l.startProcess("a", processSettings{}, loadingFor(3*time.Second, echoLines)))
		front := l.startProcess("b", processSettings{isRouter: true}, nil)

		body, send := io.Pipe()
		defer send.Close()
		go post(l.browser(2), front.url, body)

		time.Sleep(time.Second)
		l.check(front.shutDown())
	})
}

func TestARequestThatIsPassedOnWaitsForASlowLoad(t *testing.T) {
	inLab(t, 1, func(l *lab) {
		f := loadingFor(18*time.Second, func(http.ResponseWriter, *http.Request) {})
		a := l.startProcess("a", processSettings{}, f)
		l.settle(a)
		b := l.startProcess("b", processSettings{}, f)
		l.settle(a, b)

		time.AfterFunc(time.Second, a.stop)
		if status, text := post(l.browser(1), b.url, nil); status != 200 {
			l.Errorf("%d %s", status, text)
		}
	})
}

func loadingFor(d time.Duration, handler http.HandlerFunc) shardFunc {
	return func(ctx context.Context, _ *process, held *shards.Held) error {
		retry.Sleep(ctx, d)
		held.Serve(ctx, handler)
		return nil
	}
}

func TestAStreamThatIsPassedOnStaysWithItsNewOwner(t *testing.T) {
	inLab(t, 2, func(l *lab) {
		f := loadingFor(2*time.Second, func(w http.ResponseWriter, _ *http.Request) {
			w.(http.Flusher).Flush()
			time.Sleep(time.Minute)
		})
		a := l.startProcess("a", processSettings{}, f)
		front := l.startProcess("front", processSettings{isRouter: true}, nil)
		l.settle(a)

		time.AfterFunc(time.Second, func() { l.startProcess("b", processSettings{}, f) })
		key := "0"
		for a.ShardOf(key) != 1 {
			key += "0"
		}

		response, err := l.browser(1).Get(front.url + "/?key=" + key)
		l.check(err)
		defer response.Body.Close()
		if _, err := io.ReadAll(response.Body); err != nil || a.Stats().Forwarded != 1 || len(response.Header) > 1 {
			l.Errorf("the stream has ended with %v and has %v; the old owner has %+v", err, response.Header, a.Stats())
		}
	})
}

func TestGRPCDoesNotRetryWhatMayHaveBeenServed(t *testing.T) {
	inLab(t, 1, func(l *lab) {
		abort := func(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) }
		l.settle(l.startProcess("a", processSettings{}, serving(abort)))
		front := l.startProcess("b", processSettings{isRouter: true}, nil)

		response, err := l.browser(2).Post(front.url, "application/grpc+proto", nil)
		l.check(err)
		defer response.Body.Close()
		if response.StatusCode != http.StatusInternalServerError {
			l.Errorf("the status is %d", response.StatusCode)
		}
	})
}
