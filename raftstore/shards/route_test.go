package shards_test

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/raftstore/shards"
)

// site is a process that serves HTTP below /api, and routes each request by the key "k".
type site struct {
	*shards.Group
	served atomic.Int32 // requests that have reached its own handler
	routed atomic.Int32
}

func (l *lab) transport(host string) *http.Transport {
	transport := &http.Transport{DialContext: l.Network(host).DialContext}
	l.Cleanup(transport.CloseIdleConnections)
	return transport
}

// serve starts a site on a host of its own, and returns its address.
func (l *lab) serve(host string, handle http.HandlerFunc) (*site, string) {
	config := shards.Config{Name: "g", Shards: l.shards, Transport: l.transport(host)}
	group, err := shards.Open(l.Context(), l.openClient(host), config)
	l.check(err)
	l.Cleanup(func() { group.Close() })

	s := &site{Group: group}
	route := func(w http.ResponseWriter, r *http.Request) {
		ctx, cancel := context.WithTimeout(r.Context(), 10*time.Second)
		defer cancel()

		s.routed.Add(1)
		w.Header().Set("Access-Control-Allow-Origin", "*")
		if _, ok := s.Route(ctx, w, r, "k"); ok {
			s.served.Add(1)
			handle(w, r)
		}
	}

	listener, err := l.Network(host).Listen(l.Context(), "tcp", ":80")
	l.check(err)
	server := &http.Server{Handler: http.StripPrefix("/api", http.HandlerFunc(route))}
	go server.Serve(listener)
	l.Cleanup(func() { server.Close() })
	return s, listener.Addr().String()
}

// own makes a site a member.
func (l *lab) own(s *site, addr string) {
	done := make(chan error)
	go func() { done <- s.Run(l.Context(), shards.Member{Name: "owner", Addr: addr}, nil) }()
	l.Cleanup(func() { l.check(<-done) })
}

func (l *lab) send(method, url, body string, header http.Header) (status int, text string) {
	l.Helper()
	request, err := http.NewRequest(method, url, strings.NewReader(body))
	l.check(err)
	request.Host = "shop.test"
	if header != nil {
		request.Header = header
	}

	response, err := l.transport("client").RoundTrip(request)
	l.check(err)
	defer response.Body.Close()

	all, err := io.ReadAll(response.Body)
	l.check(err)
	if origins := response.Header.Values("Access-Control-Allow-Origin"); len(origins) != 1 {
		l.Errorf("the header of the middleware has the values %q", origins)
	}
	return response.StatusCode, string(all)
}

func echo(w http.ResponseWriter, r *http.Request) {
	body, _ := io.ReadAll(r.Body)
	r.Header.Del("Shard-Tenure")
	r.Header.Del("Content-Length")
	w.WriteHeader(http.StatusCreated)
	fmt.Fprintln(w, r.Method, r.Host, r.URL, r.Header, r.ContentLength, r.TransferEncoding, string(body))
}

func TestAForwardedRequestEqualsADirectOne(t *testing.T) {
	for _, scheme := range []string{"", "http://"} {
		inLab(t, 4, func(l *lab) {
			owner, ownerAddr := l.serve("a", echo)
			other, otherAddr := l.serve("b", echo)
			l.own(owner, scheme+ownerAddr)

			header := http.Header{"X-Forwarded-For": {"192.0.2.1"}, "Authorization": {"Bearer 1"}}
			for _, request := range []struct{ method, target, body string }{
				{http.MethodGet, "/api/a%2Fb%3F?x=1;y=%zz", ""},
				{http.MethodPost, "/api//x", ""},
				{http.MethodPut, "/api/", strings.Repeat("large ", 20_000)},
			} {
				_, want := l.send(request.method, "http://"+ownerAddr+request.target, request.body, header)
				status, got := l.send(request.method, "http://"+otherAddr+request.target, request.body, header)
				if status != http.StatusCreated || got != want || other.served.Load() > 0 {
					l.Errorf("%s: status %d, and\n%.300s\nwant\n%.300s", request.target, status, got, want)
				}
			}
		})
	}
}

func TestARequestIsNeverRepeated(t *testing.T) {
	for _, method := range []string{http.MethodGet, http.MethodPost} {
		inLab(t, 4, func(l *lab) {
			owner, ownerAddr := l.serve("a", func(_ http.ResponseWriter, r *http.Request) {
				if r.URL.Path == "/break" {
					panic(http.ErrAbortHandler)
				}
			})
			_, otherAddr := l.serve("b", nil)
			l.own(owner, ownerAddr)

			// net/http repeats a request only on a connection that it has used before.
			header := http.Header{"Idempotency-Key": {"1"}}
			l.send(method, "http://"+otherAddr+"/api/", "", header)
			status, _ := l.send(method, "http://"+otherAddr+"/api/break", "", header)
			if status != http.StatusBadGateway || owner.served.Load() != 2 {
				l.Errorf("%s: status %d; the owner has served %d of 2", method, status, owner.served.Load())
			}
		})
	}
}

func TestStatusSaysWhetherAnOwnerMayHaveServed(t *testing.T) {
	for _, test := range []struct {
		name           string
		addr           func(owner, other string) string // nil: there is no member
		status         int
		served, routed int32 // by the owner, and by the other
	}{
		{"no owner", nil, 503, 0, 1},
		{"no address", func(_, _ string) string { return "" }, 503, 0, 1},
		{"a closed port", func(owner, _ string) string { return owner + "80" }, 503, 0, 1},
		{"a failed handshake", func(owner, _ string) string { return "https://" + owner }, 503, 0, 1},
		{"another's address", func(_, other string) string { return other }, 503, 0, 2},
		{"no response", func(owner, _ string) string { return owner }, 502, 1, 1},
	} {
		t.Run(test.name, func(t *testing.T) {
			inLab(t, 4, func(l *lab) {
				owner, ownerAddr := l.serve("a", func(_ http.ResponseWriter, r *http.Request) { <-r.Context().Done() })
				other, otherAddr := l.serve("b", nil)
				if test.addr != nil {
					l.own(owner, test.addr(ownerAddr, otherAddr))
				}

				status, text := l.send(http.MethodPost, "http://"+otherAddr+"/api/", "", nil)
				served, routed := owner.served.Load(), other.routed.Load()
				if status != test.status || served != test.served || routed != test.routed {
					l.Errorf("%d %s after %d served and %d routed; want %+v", status, text, served, routed, test)
				}
			})
		})
	}
}

func TestAnEncryptedRequestIsNotForwardedInTheClear(t *testing.T) {
	inLab(t, 4, func(l *lab) {
		owner, ownerAddr := l.serve("a", echo)
		other, _ := l.serve("b", nil)
		l.own(owner, ownerAddr)

		w := httptest.NewRecorder()
		other.Route(l.Context(), w, httptest.NewRequest(http.MethodPost, "https://shop.test/api/", nil), "k")
		if w.Code != http.StatusServiceUnavailable || owner.routed.Load() > 0 {
			l.Errorf("status %d, and the plain port has got %d requests", w.Code, owner.routed.Load())
		}
	})
}

func TestANewOwnerThatLagsServesTheRequest(t *testing.T) {
	inLab(t, 1, func(l *lab) {
		l.join("former")
		l.awaitBalance()
		owner, ownerAddr := l.serve("a", echo)
		other, otherAddr := l.serve("b", nil)

		// The request carries the token of a tenure that its receiver has not heard of.
		former, err := other.WaitOwner(l.Context(), "k")
		l.check(err)
		l.own(owner, ownerAddr)
		time.AfterFunc(time.Second, l.members["former"].stop)

		header := http.Header{"Shard-Tenure": {fmt.Sprint("/shards/g/ 0 ", former.Token+1)}}
		if status, text := l.send(http.MethodPost, "http://"+ownerAddr+"/api/", "", header); status != 201 {
			l.Errorf("the new owner responds %d %s", status, text)
		}
		if status, text := l.send(http.MethodPost, "http://"+otherAddr+"/api/", "", nil); status != 201 {
			l.Errorf("the other responds %d %s", status, text)
		}
	})
}

func TestAForwardedRequestCanBeRoutedInASecondGroup(t *testing.T) {
	inLab(t, 4, func(l *lab) {
		jobs, err := shards.Open(l.Context(), l.Leader(), shards.Config{Name: "jobs", Shards: 1})
		l.check(err)
		l.Cleanup(func() { jobs.Close() })
		l.own(&site{Group: jobs}, "")
		time.Sleep(time.Second) // its tokens are the lower ones

		owner, ownerAddr := l.serve("a", func(w http.ResponseWriter, r *http.Request) {
			if _, ok := jobs.Route(r.Context(), w, r, "job"); ok {
				w.WriteHeader(http.StatusCreated)
			}
		})
		_, otherAddr := l.serve("b", nil)
		l.own(owner, ownerAddr)

		if status, text := l.send(http.MethodPost, "http://"+otherAddr+"/api/", "", nil); status != 201 {
			l.Errorf("the response is %d %s", status, text)
		}
	})
}

func TestMistakesOfAHandlerFailOnTheOwnerToo(t *testing.T) {
	inLab(t, 4, func(l *lab) {
		owner, ownerAddr := l.serve("a", echo)
		l.own(owner, ownerAddr)

		parsed := httptest.NewRequest(http.MethodPost, "/", strings.NewReader("key=k"))
		parsed.Header.Set("Content-Type", "application/x-www-form-urlencoded")
		l.check(parsed.ParseForm())
		ofAnotherKey := httptest.NewRequest(http.MethodPost, "/", nil)
		ofAnotherKey.Header.Set("Shard-Tenure", fmt.Sprint("/shards/g/ ", (owner.ShardOf("k")+1)%4, " 1"))

		for i, r := range []*http.Request{parsed, ofAnotherKey} {
			w := httptest.NewRecorder()
			if _, ok := owner.Route(l.Context(), w, r, "k"); ok || w.Code != http.StatusInternalServerError {
				l.Errorf("request %d: served %v, status %d", i, ok, w.Code)
			}
		}
	})
}
