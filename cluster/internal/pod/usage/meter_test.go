package usage

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts/cluster/runner"
	"github.com/clusterparts/clusterparts/cluster/workload"
)

// busyPod uses a quarter of a core since it began.
type busyPod struct {
	began     time.Time
	placement uint64
	measured  int
}

func (p *busyPod) measure() map[string]Measurement {
	p.measured++
	used := runner.Usage{CPU: time.Since(p.began) / 4, Memory: 1 << 20}
	return map[string]Measurement{"default/a": {Usage: used, Placement: p.placement}}
}

func wantWindow(t *testing.T, m *Meter, p *busyPod, window time.Duration) {
	t.Helper()

	want := workload.Usage{Pod: "default/a", Placement: p.placement, Memory: 1 << 20, CPU: 250, Window: window}
	if got := m.read(t.Context()); len(got) != 1 || got[0] != want {
		t.Errorf("got %+v, want %+v", got, want)
	}
}

func TestMeterAveragesOverItsWindow(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		pod := &busyPod{began: time.Now(), placement: 1}
		m := NewMeter(pod.measure)

		wantWindow(t, m, pod, minWindow)
		wantWindow(t, m, pod, minWindow)
		if pod.measured != 2 {
			t.Errorf("measured %d times; the second read must reuse the two samples of the first", pod.measured)
		}

		for range 10 {
			time.Sleep(5 * time.Second)
			m.read(t.Context())
		}
		wantWindow(t, m, pod, usualWindow)

		time.Sleep(2 * maxWindow)
		wantWindow(t, m, pod, minWindow)
	})
}

func TestMeterBeginsAgainAfterARestart(t *testing.T) {
	for name, restart := range map[string]func(*busyPod){
		"another placement":  func(p *busyPod) { p.placement++ },
		"the CPU time falls": func(p *busyPod) { p.began = time.Now() },
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				pod := &busyPod{began: time.Now().Add(-time.Hour), placement: 1}
				m := NewMeter(pod.measure)
				m.read(t.Context())

				time.Sleep(5 * time.Second)
				restart(pod)
				wantWindow(t, m, pod, minWindow)
			})
		})
	}
}

func TestContainersHaveRatesOfTheirOwn(t *testing.T) {
	began := time.Unix(1e9, 0)
	at := func(seconds, app, proxy time.Duration) sample {
		return sample{began.Add(seconds * time.Second), map[string]Measurement{"a/b": {
			Usage:      runner.Usage{CPU: (app + proxy) * time.Second},
			Containers: map[string]runner.Usage{"app": {CPU: app * time.Second}, "proxy": {CPU: proxy * time.Second}},
		}}}
	}

	// The proxy has restarted after the first sample, which the pod's sum does not show.
	m := &Meter{samples: []sample{at(0, 0, 3), at(10, 10, 0), at(20, 15, 1)}}
	u := m.rates()[0]
	parts := u.Breakdown.Containers
	if u.Window != 10*time.Second || u.CPU != 600 || parts["app"].CPU != 500 || parts["proxy"].CPU != 100 {
		t.Errorf("the usage is %+v, with %+v", u, parts)
	}
}
