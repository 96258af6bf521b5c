package shards_test

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/shards"
)

// inBothVersions runs a test with HTTP/1 and with HTTP/2, each at the owner and through another process.
func inBothVersions(t *testing.T, f func() shardFunc, test func(*lab, *process, *http.Client, string)) {
	for _, version := range []int{1, 2} {
		for _, isForwarded := range []bool{false, true} {
			t.Run(fmt.Sprintf("HTTP %d, forwarded %v", version, isForwarded), func(t *testing.T) {
				inLab(t, 1, func(l *lab) {
					owner := l.startProcess("a", processSettings{}, f())
					entry := owner
					if isForwarded {
						entry = l.startProcess("b", processSettings{isRouter: true}, nil)
					}

					l.settle(owner)
					test(l, owner, l.browser(version), entry.url)
				})
			})
		}
	}
}

func always(handler http.HandlerFunc) func() shardFunc {
	return func() shardFunc { return serving(handler) }
}

func TestARequestWaitsForTheLoadUpToMaxWait(t *testing.T) {
	inLab(t, 1, func(l *lab) {
		settings := processSettings{config: shards.Config{MaxWait: 10 * time.Second}}
		p := l.startProcess("a", settings, func(ctx context.Context, _ *process, held *shards.Held) error {
			time.Sleep(15 * time.Second)
			held.Serve(ctx, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				fmt.Fprint(w, r.Context().Value(middlewareKey{}))
			}))
			return nil
		})

		began := time.Now()
		status, text := post(l.browser(1), p.url, nil)
		if took := time.Since(began); status != 503 || took.Round(time.Second) != 10*time.Second {
			l.Errorf("after %v the first gets %d %s", took, status, text)
		}
		if status, text := post(l.browser(1), p.url, nil); status != 200 || text != "a" {
			l.Errorf("the second gets %d %s", status, text)
		}
		if failed := p.Stats().FailedRequests; failed != 1 {
			l.Errorf("Stats count %d failed requests", failed)
		}
	})
}

func TestNoRequestReachesAnEarlierRun(t *testing.T) {
	inLab(t, 1, func(l *lab) {
		var runs atomic.Int32
		p := l.startProcess("a", processSettings{}, func(ctx context.Context, _ *process, held *shards.Held) error {
			run := runs.Add(1)
			time.Sleep(time.Second)
			go held.Serve(ctx, http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, run) }))
			if run > 1 {
				return nil
			}

			time.Sleep(time.Second)
			return errors.New("its state is broken")
		})

		for _, want := range []string{"1", "2"} {
			if _, got := post(l.browser(1), p.url, nil); got != want {
				l.Errorf("run %s has served the request, want %s", got, want)
			}
			time.Sleep(1010 * time.Millisecond)
		}
	})
}

func TestAStopAcknowledgesOnlyWhatEndsInHalfOfStopTimeout(t *testing.T) {
	var savedAt time.Time
	f := func(ctx context.Context, _ *process, held *shards.Held) error {
		held.Serve(ctx, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if r.URL.Query().Has("early") {
				w.WriteHeader(http.StatusOK)
			}
			takes, _ := time.ParseDuration(r.URL.Query().Get("takes"))
			time.Sleep(takes)
		}))
		savedAt = time.Now()
		time.Sleep(3 * time.Second) // the late requests end during the save, while the tenure lasts
		return nil
	}

	inBothVersions(t, func() shardFunc { return f }, func(l *lab, owner *process, browser *http.Client, url string) {
		var requests sync.WaitGroup
		for _, query := range []string{"takes=5s", "takes=7s", "takes=7s&early"} {
			requests.Go(func() {
				status, text := post(browser, url+"/?"+query, nil)
				if (status == 200) != (query == "takes=5s") || status == 503 {
					l.Errorf("%s: %d %s", query, status, text)
				}
			})
		}

		time.Sleep(time.Second)
		began := time.Now()
		l.check(owner.shutDown())
		requests.Wait()
		if took := savedAt.Sub(began); took != 5*time.Second {
			l.Errorf("the save has begun after %v", took)
		}
	})
}

func TestALostTenureEndsItsRequestsAtOnce(t *testing.T) {
	handler := func(_ http.ResponseWriter, r *http.Request) { <-r.Context().Done() }
	inBothVersions(t, always(handler), func(l *lab, owner *process, browser *http.Client, url string) {
		time.AfterFunc(time.Second, func() { l.Leader().Delete(l.Context(), "/shards/g/owners/0") })

		began := time.Now()
		if status, text := post(browser, url, nil); status != 502 || time.Since(began) > 1100*time.Millisecond {
			l.Errorf("after %v: %d %s", time.Since(began), status, text)
		}
		if status := owner.Stats(); status.FailedSaves > 0 {
			l.Errorf("%+v", status)
		}
	})
}

// echoLines is a two-way stream that never looks at its context.
func echoLines(w http.ResponseWriter, r *http.Request) {
	control := http.NewResponseController(w)
	control.EnableFullDuplex()
	w.Header().Set("Trailer", "Result")
	control.Flush()

	for lines := bufio.NewScanner(r.Body); lines.Scan(); control.Flush() {
		fmt.Fprintln(w, r.ProtoMajor, lines.Text())
	}
	w.Header().Set("Result", "sum="+r.Trailer.Get("Sum"))
}

func TestTwoWayStreamsHaveTrailersAndEndWithAMove(t *testing.T) {
	inBothVersions(t, always(echoLines), func(l *lab, owner *process, browser *http.Client, url string) {
		for _, isMoved := range []bool{false, true} {
			body, send := io.Pipe()
			defer send.Close()

			request, _ := http.NewRequest(http.MethodPost, url, body)
			request.Trailer = http.Header{"Sum": {"7"}}
			response, err := browser.Do(request)
			l.check(err)
			defer response.Body.Close()

			fmt.Fprintln(send, "ping")
			lines := bufio.NewReader(response.Body)
			if line, err := lines.ReadString('\n'); line != fmt.Sprintln(response.ProtoMajor, "ping") {
				l.Fatalf("the echo is %q: %v", line, err)
			}

			time.Sleep(time.Second)
			began, want := time.Now(), "sum=7"
			if isMoved {
				want = "sum="
				owner.stop()
			} else {
				send.Close()
			}

			_, err = io.ReadAll(lines)
			got := response.Trailer.Get("Result")
			if got != want || err != nil || time.Since(began) > time.Millisecond {
				l.Errorf("after %v the stream has ended with %q and %v", time.Since(began), got, err)
			}
		}
	})
}

// A response of gRPC is flushed just before its trailers.
func TestAResponseThatFlushesAsItEndsIsNoStream(t *testing.T) {
	handler := func(w http.ResponseWriter, r *http.Request) {
		time.Sleep(2 * time.Second)
		w.(http.Flusher).Flush()
		time.Sleep(10 * time.Millisecond)
		fmt.Fprint(w, r.Context().Err())
	}

	inBothVersions(t, always(handler), func(l *lab, owner *process, browser *http.Client, url string) {
		time.AfterFunc(time.Second, owner.stop)
		if status, text := post(browser, url, nil); text != "<nil>" {
			l.Errorf("%d %s", status, text)
		}
	})
}

// upgrade leaves the connection to another goroutine, as programs with WebSockets do.
func upgrade(w http.ResponseWriter, _ *http.Request) {
	conn, buffers, _ := w.(http.Hijacker).Hijack()
	fmt.Fprint(buffers, "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: echo\r\n\r\n")
	buffers.Flush()

	go func() {
		defer conn.Close()
		io.Copy(conn, buffers)
		fmt.Fprint(conn, "bye")
	}()
}

func (l *lab) openUpgraded(url string) io.ReadWriteCloser {
	request, _ := http.NewRequest(http.MethodGet, url, nil)
	request.Header = http.Header{"Connection": {"Upgrade"}, "Upgrade": {"echo"}}
	response, err := l.browser(1).Do(request)
	l.check(err)
	l.Cleanup(func() { response.Body.Close() })
	return response.Body.(io.ReadWriteCloser)
}

func TestAHijackedConnectionIsToldToEnd(t *testing.T) {
	inBothVersions(t, always(upgrade), func(l *lab, owner *process, _ *http.Client, url string) {
		conn := l.openUpgraded(url)
		fmt.Fprint(conn, "ping ")
		time.AfterFunc(time.Second, owner.stop)

		began := time.Now()
		if got, _ := io.ReadAll(conn); string(got) != "ping bye" || time.Since(began) > 1100*time.Millisecond {
			l.Errorf("after %v the connection has brought %q", time.Since(began), got)
		}
	})
}

func TestRunReportsTheSavesOfAStopAndStatsTheOthers(t *testing.T) {
	for name, test := range map[string]struct {
		serves, isFailure bool
		result            error
	}{
		"cancelled":             {result: context.Canceled},
		"cancelled after Serve": {serves: true, result: context.Canceled, isFailure: true},
		"failed":                {result: raftstore.ErrQuota, isFailure: true},
		"saved":                 {serves: true},
	} {
		t.Run(name, func(t *testing.T) {
			inLab(t, 2, func(l *lab) {
				f := func(ctx context.Context, _ *process, h *shards.Held) error {
					if test.serves {
						h.Serve(ctx, nil)
					}
					<-ctx.Done()
					return test.result
				}
				a := l.startProcess("a", processSettings{}, f)
				l.settle(a)
				l.settle(a, l.startProcess("b", processSettings{}, serving(nil)))

				if s := a.Stats(); (s.FailedSaves == 1) != test.isFailure || s.Moves != 1 {
					l.Errorf("after a move: %+v", s)
				}

				err := a.shutDown()
				isReported := errors.Is(err, shards.ErrNotSaved) && errors.Is(err, test.result) &&
					strings.Contains(err.Error(), ": 1 shards")
				if isReported != test.isFailure || !test.isFailure && err != nil {
					l.Errorf("the stop returns %v", err)
				}
			})
		})
	}
}

func TestRunReportsTheSavesOfAStopOfItsStore(t *testing.T) {
	inLab(t, 1, func(l *lab) {
		p := l.startProcess("n0", processSettings{}, func(ctx context.Context, _ *process, held *shards.Held) error {
			held.Serve(ctx, nil)
			return raftstore.ErrQuota
		})
		l.settle(p)

		l.check(l.Node("n0").GracefulStop(l.Context()))
		<-p.done
		if !errors.Is(p.err, shards.ErrNotSaved) {
			l.Errorf("Run returns %v", p.err)
		}
	})
}

func TestRunReportsASaveThatHasFailedJustBeforeTheStop(t *testing.T) {
	inLab(t, 1, func(l *lab) {
		own, stopServing := context.WithCancel(l.Context())
		p := l.startProcess("a", processSettings{}, func(_ context.Context, _ *process, held *shards.Held) error {
			held.Serve(own, nil)
			return raftstore.ErrQuota
		})
		l.settle(p)

		stopServing()
		time.Sleep(time.Millisecond)
		if err := p.shutDown(); !errors.Is(err, shards.ErrNotSaved) {
			l.Errorf("Run returns %v", err)
		}
	})
}

func TestTheClientOfAHandlerThatHangsIsLetGo(t *testing.T) {
	hang := func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/stream" {
			w.(http.Flusher).Flush()
		}
		time.Sleep(time.Minute)
		w.Header().Set("Late", "true")
	}

	inBothVersions(t, always(hang), func(l *lab, owner *process, browser *http.Client, url string) {
		defer time.Sleep(time.Minute)
		time.AfterFunc(time.Second, owner.stop)

		began := time.Now()
		var requests sync.WaitGroup
		for _, path := range []string{"/stream", "/plain"} {
			requests.Go(func() {
				status, text := post(browser, url+path, nil)
				if took := time.Since(began); status == 200 || status == 503 || took > 8*time.Second {
					l.Errorf("%s, after %v: %d %s", path, took, status, text)
				}
			})
		}
		requests.Wait()
	})
}
