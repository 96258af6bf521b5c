package podstream

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts/cluster/session"
	"github.com/clusterparts/clusterparts/cluster/workload"
)

func TestGreedyPodsShutOutNoPodAndNoKind(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var a admission
		var held []func()
		openAll := func(kind, pod string) (count int) {
			for ; ; count++ {
				release, err := a.open(t.Context(), lineKey{"w1", kind}, pod, callQuota, func() error { return nil })
				if errors.Is(err, session.ErrLimit) {
					return count
				}
				held = append(held, release)
			}
		}

		for pod, want := range []int{128, 64, 32, 16, 16, 16} {
			reads, writes := openAll("read", fmt.Sprint(pod)), openAll("write", fmt.Sprint(pod))
			if reads != want || writes != want {
				t.Errorf("pod %d gets %d reads and %d writes; want %d", pod, reads, writes, want)
			}
		}

		for _, release := range append(held, held...) {
			release()
		}
		if len(a.lines) > 0 {
			t.Errorf("%d lines are left", len(a.lines))
		}
	})
}

func TestCallsWaitAsLongAsTheirLineMoves(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		slots := make(chan struct{}, callQuota.shared/2)
		slow := func(context.Context, string, session.FileOptions) error {
			select {
			case slots <- struct{}{}:
			default:
				return errors.New("too many calls at a time")
			}

			time.Sleep(40 * time.Second)
			<-slots
			return nil
		}

		server := &Server{Pods: podsWith{backend: session.Backend{Mkdir: slow}}}
		s := sessionOn(server.Handlers())

		var calls sync.WaitGroup
		defer calls.Wait()

		for range 300 {
			calls.Go(func() {
				if err := s.Mkdir(t.Context(), "/d", session.FileOptions{}); err != nil {
					t.Error(err)
				}
			})
		}

		synctest.Wait()
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()

		if err := s.Mkdir(ctx, "/d", session.FileOptions{}); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("an impatient call: %v", err)
		}
	})
}

func TestSilentNodeGetsFewRequestsAndFailsTheRestSoon(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var a admission
		dialed := make(chan struct{}, 1000)
		dial := func() error {
			dialed <- struct{}{}
			time.Sleep(10 * time.Second)
			return os.ErrDeadlineExceeded
		}

		var calls sync.WaitGroup
		for range cap(dialed) {
			calls.Go(func() {
				_, err := a.open(t.Context(), lineKey{"w1", "run"}, "a", streamQuota, dial)
				if !errors.Is(err, os.ErrDeadlineExceeded) && !errors.Is(err, io.ErrUnexpectedEOF) {
					t.Error(err)
				}
			})
		}

		began := time.Now()
		calls.Wait()
		if took := time.Since(began); len(dialed) > dialQuota.shared || took > 20*time.Second {
			t.Errorf("%d requests in %v", len(dialed), took)
		}
	})
}

func TestOrdinaryPodHasNoBoundOnConnections(t *testing.T) {
	const tries = 1100

	for want, taken := range map[int]*workload.Taken{tries: nil, 1024: {}} {
		synctest.Test(t, func(t *testing.T) {
			client := clientOf(t, podWith(workload.PodStatus{Node: "n1", Placement: 7, Taken: taken}), nil, greeter{})

			open := 0
			for range tries {
				if conn, err := client.DialPod(t.Context(), "default/a", 80); err == nil {
					defer conn.Close()
					open++
				}
			}

			if open != want {
				t.Errorf("a pod with Taken %v has %d connections; want %d", taken, open, want)
			}
		})
	}
}
