package raftstore_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand"
	"regexp"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts/internal/memnet"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest/disk"
)

// statefulSet runs nodes as Kubernetes runs examples/tickets: all have the same settings, find each other by one DNS
// name, and get another address at each start. Only the test's goroutine calls its methods.
type statefulSet struct {
	t       *testing.T
	rng     *rand.Rand
	net     *memnet.Net
	options raftstore.Config // only Founders and RecoverFrom
	pods    [7]setPod
	hosts   int // that were handed out

	isDNSFrozen   bool
	hasLostQuorum bool // so a stop may wait for the lost voters until its deadline

	mu      sync.Mutex
	records []string // of the DNS name
	written []string // the acknowledged keys
	failed  []error  // of writes
}

type setPod struct {
	volume      *disk.Disk
	host        *memnet.Host
	log         *lockedBuffer
	store       *raftstore.Store // nil while the pod is down
	stopWriting func()           // waits for the write that is under way
}

// withStatefulSet runs f for some seeds, and then checks that each running pod has all acknowledged writes.
func withStatefulSet(t *testing.T, name string, f func(*testing.T, *statefulSet)) {
	scale.Gate(t)

	for seed := range seeds(t, 3) {
		t.Run(fmt.Sprint(name, "/", seed), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				set := &statefulSet{t: t, rng: rand.New(rand.NewSource(int64(seed)))}
				set.options.Founders = []string{"p0", "p1", "p2"}
				set.net = memnet.New(memnet.Config{
					Seed: uint64(seed), Link: memnet.Link{Latency: time.Millisecond, Jitter: time.Millisecond},
					DialTimeout: 2 * time.Second, Timeout: 5 * time.Second,
				})
				defer set.close()

				f(t, set)
				set.checkWrites()
			})
		})
	}
}

func (s *statefulSet) close() {
	s.crash(s.running()...)
	s.net.Close()
	for i, p := range s.pods {
		if s.t.Failed() && p.log != nil {
			s.t.Logf("p%d:\n%s", i, p.log)
		}
	}
}

type podNetwork struct {
	*memnet.Host
	set *statefulSet
}

func (n podNetwork) LookupHost(context.Context, string) ([]string, error) {
	n.set.mu.Lock()
	defer n.set.mu.Unlock()

	if len(n.set.records) == 0 {
		return nil, errors.New("no such host")
	}
	return n.set.records, nil
}

func (s *statefulSet) updateDNS() {
	if s.isDNSFrozen {
		return
	}

	s.mu.Lock()
	defer s.mu.Unlock()

	s.records = nil
	for _, p := range s.pods {
		if p.host != nil {
			s.records = append(s.records, p.host.Addr().String())
		}
	}
}

func (s *statefulSet) freezeDNSWithoutRecords() {
	s.isDNSFrozen = true

	s.mu.Lock()
	defer s.mu.Unlock()
	s.records = nil
}

func (s *statefulSet) running() (ordinals []int) {
	for i, p := range s.pods {
		if p.store != nil {
			ordinals = append(ordinals, i)
		}
	}
	return ordinals
}

// schedule gives a pod an address and a volume, unless it has them.
func (s *statefulSet) schedule(i int) {
	p := &s.pods[i]
	if p.volume == nil {
		p.volume = disk.New()
	}
	if p.host == nil {
		s.hosts++
		p.host = s.net.Host(fmt.Sprint("h", s.hosts))
	}

	p.host.Restart()
	s.updateDNS()
}

func (s *statefulSet) tryStart(i int) (err error) {
	s.schedule(i)
	p := &s.pods[i]
	p.log = &lockedBuffer{}

	p.store, err = raftstore.Open(raftstore.Config{
		Name: fmt.Sprint("p", i), Dir: "data", FS: p.volume, Network: podNetwork{p.host, s},
		Listen: fmt.Sprint(p.host.Addr(), ":7000"), Join: []string{"peers:7000"}, DeadAfter: time.Minute,
		Logger:   slog.New(slog.NewTextHandler(p.log, nil)),
		Founders: s.options.Founders, RecoverFrom: s.options.RecoverFrom,
	})
	if err == nil {
		p.stopWriting = s.writeOnceReady(p.store, fmt.Sprint(s.rng.Int63()))
	}

	return err
}

// start starts pods in a random order, each within a second of the last.
func (s *statefulSet) start(ordinals ...int) {
	s.t.Helper()
	for _, k := range s.rng.Perm(len(ordinals)) {
		time.Sleep(time.Duration(s.rng.Intn(1000)) * time.Millisecond)
		if err := s.tryStart(ordinals[k]); err != nil {
			s.t.Fatal(err)
		}
	}
}

func probeReadiness(store *raftstore.Store) error {
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Second)
	defer cancel()
	return store.CheckReady(ctx)
}

func (s *statefulSet) writeOnceReady(store *raftstore.Store, prefix string) (stop func()) {
	serving, cancel := context.WithCancel(context.Background())
	var writer sync.WaitGroup
	writer.Go(func() {
		for n := 0; serving.Err() == nil; {
			if n > 0 || probeReadiness(store) == nil {
				n++
				s.write(store, fmt.Sprint(prefix, "/", n))
			}

			select {
			case <-time.After(300 * time.Millisecond):
			case <-serving.Done():
			}
		}
	})

	return func() {
		cancel()
		writer.Wait()
	}
}

func (s *statefulSet) write(store *raftstore.Store, key string) {
	ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
	defer cancel()
	_, err := store.Put(ctx, key, nil)

	s.mu.Lock()
	defer s.mu.Unlock()

	if err != nil {
		s.failed = append(s.failed, err)
	} else {
		s.written = append(s.written, key)
	}
}

// terminate sends SIGTERM to pods at about the same time, and waits for them.
func (s *statefulSet) terminate(ordinals ...int) {
	var pods sync.WaitGroup
	for _, i := range ordinals {
		p, delay := s.pods[i], time.Duration(s.rng.Intn(100))*time.Millisecond
		pods.Go(func() {
			time.Sleep(delay)
			p.stopWriting()

			ctx := timeoutContext(s.t, 90*time.Second)
			if err := p.store.RequestDemotion(ctx); err != nil && ctx.Err() != nil && !s.hasLostQuorum {
				s.t.Errorf("p%d has used up its grace period: %v", i, err)
			}
			p.store.Shutdown(ctx)
		})
	}

	pods.Wait()
	s.crash(ordinals...)
}

// crash cuts the power of pods, whose addresses then stay silent.
func (s *statefulSet) crash(ordinals ...int) {
	for _, i := range ordinals {
		p := &s.pods[i]
		p.host.Crash(memnet.Silent)
		p.volume = p.volume.Crash(s.rng)
	}

	for _, i := range ordinals {
		p := &s.pods[i]
		p.store.Close()
		p.stopWriting()
		p.store, p.host = nil, nil
	}

	s.updateDNS()
}

func (s *statefulSet) loseVolumes(ordinals ...int) {
	for _, i := range ordinals {
		s.pods[i].volume = nil
	}
}

// scaleTo is kubectl scale, and waits until all pods are ready.
func (s *statefulSet) scaleTo(replicas int) {
	s.t.Helper()
	var missing, surplus []int
	for i, p := range s.pods {
		if i < replicas && p.store == nil {
			missing = append(missing, i)
		} else if i >= replicas && p.store != nil {
			surplus = append(surplus, i)
		}
	}

	s.terminate(surplus...)
	s.start(missing...)
	s.awaitReady()
}

// awaitReady waits until all running pods are ready at once.
func (s *statefulSet) awaitReady() {
	s.t.Helper()
	for began := time.Now(); ; time.Sleep(250 * time.Millisecond) {
		var err error
		for _, i := range s.running() {
			err = errors.Join(err, probeReadiness(s.pods[i].store))
		}

		if err == nil {
			return
		}
		if time.Since(began) > 2*time.Minute {
			s.t.Fatal(err)
		}
	}
}

func (s *statefulSet) rollOut() {
	s.t.Helper()
	for _, i := range slices.Backward(s.running()) {
		s.terminate(i)
		time.Sleep(6 * time.Second) // longer than a write waits
		s.start(i)
		s.awaitReady()
	}
}

func (s *statefulSet) wantVoters(want string) {
	s.t.Helper()
	store := s.pods[s.running()[0]].store
	err := store.WaitReady(timeoutContext(s.t, 5*time.Second))
	if got := fmt.Sprint(voterNames(store)); err != nil || got != want {
		s.t.Fatalf("the voters are %s, %v; want %s", got, err, want)
	}
}

// withoutFailedWrites checks that no write fails while f runs.
func (s *statefulSet) withoutFailedWrites(f func()) {
	s.t.Helper()
	s.mu.Lock()
	s.failed = nil
	s.mu.Unlock()

	f()

	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.failed) > 0 {
		s.t.Errorf("writes have failed: %v", s.failed)
	}
}

// settle ends the writes, and lets all pods receive them: a recovery keeps only what its survivor has.
func (s *statefulSet) settle() {
	time.Sleep(time.Second)
	for _, i := range s.running() {
		s.pods[i].stopWriting()
	}
	time.Sleep(time.Second)
}

// wantOutage checks that no pod serves, and that the probe and the log of each have the same match of pattern. It
// returns that match.
func (s *statefulSet) wantOutage(pattern string) (match string) {
	s.t.Helper()
	time.Sleep(8 * time.Second)

	advice := regexp.MustCompile(pattern)
	for _, i := range s.running() {
		err := probeReadiness(s.pods[i].store)
		got := advice.FindString(fmt.Sprint(err))
		isLogged := advice.MatchString(s.pods[i].log.String())
		if !errors.Is(err, raftstore.ErrNoLeader) || got == "" || match != "" && got != match || !isLogged {
			s.t.Fatalf("p%d says %v; want %s (%q), also in its log", i, err, pattern, match)
		}
		match = got
	}

	return match
}

func (s *statefulSet) checkWrites() {
	s.settle()
	if len(s.written) == 0 {
		s.t.Fatal("nothing was written")
	}

	ctx := timeoutContext(s.t, time.Minute)
	for _, i := range s.running() {
		for _, key := range s.written {
			wantValue(s.t, ctx, s.pods[i].store, key, "", raftstore.Local())
		}
	}
}
