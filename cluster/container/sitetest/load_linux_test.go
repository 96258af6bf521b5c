package sitetest

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"sync"
	"sync/atomic"
	"time"
)

const host = "shop.example.com"

// visitor is a client that checks the certificate, and finds the host at some addresses. As with several records in
// DNS, it takes them in turn, and the next if it gets no connection. It repeats no request, but for what package
// net/http does by itself.
type visitor struct{ *http.Transport }

func (s *site) newVisitor(protocol string, addrs ...string) visitor {
	var turn atomic.Int64
	dial := func(ctx context.Context, _, _ string) (_ net.Conn, errs error) {
		first := int(turn.Add(1))
		for i := range addrs {
			c, err := s.world.DialContext(ctx, "tcp", addrs[(first+i)%len(addrs)]+":443")
			if err == nil {
				secure := tls.Client(c, &tls.Config{
					ServerName: host,
					RootCAs:    s.authority.Pool(),
					NextProtos: []string{protocol},
				})
				if err = secure.HandshakeContext(ctx); err == nil {
					return secure, nil
				}
				c.Close()
			}

			errs = errors.Join(errs, err)
		}

		return nil, errs
	}

	return visitor{&http.Transport{DialTLSContext: dial, ForceAttemptHTTP2: true}}
}

func (v visitor) ask(ctx context.Context, method, path string) (string, http.Header, error) {
	response, err := v.RoundTrip(must(http.NewRequestWithContext(ctx, method, "https://"+host+path, nil)))
	if err != nil {
		return "", nil, err
	}
	defer response.Body.Close()

	text, err := io.ReadAll(response.Body)
	if err == nil && response.StatusCode != http.StatusOK {
		err = fmt.Errorf("%s: %s", response.Status, text)
	}

	return string(text), response.Header, err
}

// orders numbers them, and knows those that were confirmed.
type orders struct{ last, count, sum atomic.Int64 }

func (o *orders) String() string { return fmt.Sprint(o.count.Load(), " ", o.sum.Load()) } // as the service has it

func (o *orders) place(ctx context.Context, v visitor) (string, error) {
	id := o.last.Add(1)
	text, _, err := v.ask(ctx, "PUT", fmt.Sprint("/api/orders/", id))
	if err == nil {
		o.count.Add(1)
		o.sum.Add(id)
	}
	return text, err
}

// underLoad runs a step while six visitors ask for the page and place orders in turn: by HTTP/2, by HTTP/1.1, and with
// a connection for each request. Any failed request fails the test.
func (s *site) underLoad(name string, placed *orders, addrs []string, do func()) {
	s.Helper()
	var wg sync.WaitGroup
	var requests, failures atomic.Int64

	var ended atomic.Bool
	slowest := make([]time.Duration, 6)
	for i := range slowest {
		v := s.newVisitor([]string{"h2", "http/1.1", "http/1.1"}[i%3], addrs...)
		v.DisableKeepAlives = i%3 == 2
		wg.Go(func() {
			defer v.CloseIdleConnections()
			for turn := 0; !ended.Load(); turn++ {
				began := time.Now()
				ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
				var err error
				if turn%2 == 0 {
					_, _, err = v.ask(ctx, "GET", "/")
				} else {
					_, err = placed.place(ctx, v)
				}

				cancel()
				if err != nil && failures.Add(1) <= 10 {
					s.Errorf("%s: at %s, request %d of visitor %d has failed: %v",
						name, began.Format("15:04:05.000"), turn, i, err)
				}

				requests.Add(1)
				slowest[i] = max(slowest[i], time.Since(began))
				time.Sleep(5 * time.Millisecond)
			}
		})
	}

	awaitRequests := func() {
		want := requests.Load() + 300
		s.eventually("the visitors are served", func(context.Context) error {
			return expect(requests.Load() >= want, "%d requests are missing", want-requests.Load())
		})
	}

	defer func() {
		s.Helper()
		ended.Store(true)
		wg.Wait()
		s.Logf("%s: %d requests, %d failed; each visitor's slowest: %v",
			name, requests.Load(), failures.Load(), slowest)
	}()

	awaitRequests()
	s.step(name, do)
	awaitRequests()
}

func expect(holds bool, format string, args ...any) error {
	if holds {
		return nil
	}
	return fmt.Errorf(format, args...)
}
