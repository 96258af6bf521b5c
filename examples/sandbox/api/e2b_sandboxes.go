package api

import (
	"cmp"
	"context"
	"math"
	"net/http"
	"time"

	"github.com/clusterparts/clusterparts/examples/sandbox/internal/envd"
)

// e2bSandbox is what E2B's API shows of a sandbox.
type e2bSandbox struct {
	ID       string            `json:"sandboxID"`
	Template string            `json:"templateID"`
	Alias    string            `json:"alias"`
	Client   string            `json:"clientID"` // obsolete, but required
	Metadata map[string]string `json:"metadata,omitempty"`

	State     string       `json:"state"`
	Started   time.Time    `json:"startedAt"`
	Ends      time.Time    `json:"endAt"`
	Lifecycle e2bLifecycle `json:"lifecycle"`

	Cores  int64 `json:"cpuCount"`
	Memory int64 `json:"memoryMB"`
	Disk   int64 `json:"diskSizeMB"`

	Domain   string     `json:"domain"`
	Internet bool       `json:"allowInternetAccess"`
	Network  e2bNetwork `json:"network"`

	EnvdVersion  string `json:"envdVersion"`
	AccessToken  string `json:"envdAccessToken,omitempty"`
	TrafficToken string `json:"trafficAccessToken,omitempty"`
}

type e2bLifecycle struct {
	OnTimeout  string `json:"onTimeout"`
	AutoResume bool   `json:"autoResume"`
}

// e2bState is one of the two states that clients know. A sandbox is paused if it takes a connect to make it run.
func (b sandbox) e2bState() string {
	isWaking := b.state() == stateStarting && b.Started.After(b.Created)
	if isWaking || b.pod.Paused() || b.pod.Finished() || b.pod.Status.Stop != "" {
		return statePaused
	}
	return stateRunning
}

func (b sandbox) cores() int64 { return (b.pod.Limits["cpu"] + 999) / 1000 }

func (e *e2b) describe(box sandbox) e2bSandbox {
	shown := e2bSandbox{
		ID:          box.ID,
		Template:    box.Pool,
		Alias:       box.Pool,
		Metadata:    box.Spec.Labels,
		State:       box.e2bState(),
		Started:     box.Created.UTC(),
		Ends:        cmp.Or(box.pod.Expires, box.Expires).UTC(),
		Lifecycle:   e2bLifecycle{OnTimeout: "kill", AutoResume: box.Spec.Visits.WakeFor > 0},
		Cores:       box.cores(),
		Memory:      box.pod.Limits["memory"] >> 20,
		Disk:        box.diskLimit() >> 20,
		Domain:      e.domain,
		EnvdVersion: envd.Version,
	}

	shown.Network, shown.Internet = e.describeNetwork(box)
	if box.Spec.Sleep {
		shown.Lifecycle.OnTimeout = "pause"
	}

	return shown
}

func (e *e2b) describeWithTokens(box sandbox) e2bSandbox {
	shown := e.describe(box)
	shown.AccessToken, shown.TrafficToken = box.Token, box.Spec.Visits.Token
	return shown
}

func (e *e2b) showSandbox(_ context.Context, r *request, box sandbox) error {
	return r.reply(e.describeWithTokens(box))
}

func (e *e2b) killSandbox(ctx context.Context, r *request, box sandbox) error {
	return r.acknowledge(box.delete(ctx))
}

func (e *e2b) setTimeout(ctx context.Context, r *request, box sandbox) error {
	var body struct {
		Timeout int64 `json:"timeout"`
	}
	if err := r.decode(&body); err != nil {
		return err
	}

	_, err := box.setExpiry(ctx, body.Timeout)
	return r.acknowledge(err)
}

func (e *e2b) pauseSandbox(ctx context.Context, r *request, box sandbox) error {
	body := struct {
		Memory bool `json:"memory"`
	}{Memory: true}
	if err := r.decodeIfAny(&body); err != nil {
		return err
	}

	state := box.state()
	if state == stateAsleep || state == statePaused && body.Memory && box.pod.SaveAtExpiry {
		return &envd.Error{Status: http.StatusConflict, Message: "the sandbox is paused already"}
	}

	// The client wants its work to outlast the timeout, also if the node does not answer now.
	if err := box.saveAtExpiry(ctx); err != nil {
		return err
	}

	if state == stateEnded || state == stateSaving || !body.Memory {
		_, err := box.sleep(ctx)
		return r.acknowledge(err)
	}

	if err := box.pause(ctx); err != nil {
		return err
	}

	return r.acknowledge(box.saveAtExpiry(ctx)) // a connect may have come before the pause, and undone the first call
}

// connectSandbox makes a sandbox run, whatever has stopped it, for at least the timeout.
func (e *e2b) connectSandbox(ctx context.Context, r *request, box sandbox) (err error) {
	body := struct {
		Timeout int64 `json:"timeout"`
		Memory  bool  `json:"memory"`
	}{Timeout: e2bTimeout, Memory: true}
	if err := r.decodeIfAny(&body); err != nil {
		return err
	}
	if err := checkTTL(body.Timeout, maxLife); err != nil {
		return err
	}

	status := http.StatusOK
	if box.e2bState() == statePaused {
		status = http.StatusCreated
	}

	if box.state() == statePaused && !body.Memory {
		box, err = box.sleep(ctx)
		if err != nil {
			return err
		}
	}

	box, err = box.wake(ctx, body.Timeout)
	if err != nil {
		return err
	}

	return r.replyWith(status, e.describeWithTokens(box))
}

type e2bMetric struct {
	Time        time.Time `json:"timestamp"`
	Unix        int64     `json:"timestampUnix"`
	Cores       int64     `json:"cpuCount"`
	CPUPercent  float64   `json:"cpuUsedPct"` // of the limit
	MemoryUsed  int64     `json:"memUsed"`
	MemoryCache int64     `json:"memCache"` // required, but not measured
	MemoryTotal int64     `json:"memTotal"`
	DiskUsed    int64     `json:"diskUsed"`
	DiskTotal   int64     `json:"diskTotal"`
}

// showMetrics returns one sample at most, since the cluster keeps no history.
func (e *e2b) showMetrics(ctx context.Context, r *request, box sandbox) error {
	if err := box.requireReachable(); err != nil {
		return err
	}

	start, err := r.number("start", 0)
	if err != nil {
		return err
	}

	end, err := r.number("end", math.MaxInt64)
	if err != nil {
		return err
	}

	// The nodes' answers may be this many seconds old, so they also stand for a range that has just ended.
	const sampleAge = 5

	samples, now := []e2bMetric{}, time.Now().Unix()
	when := min(now, end)
	if when < max(start, now-sampleAge) {
		return r.reply(samples)
	}

	all, err := e.node.Usage(ctx, box.PodKey)
	if err != nil {
		return err
	}
	if len(all) == 0 || all[0].Pod != box.PodKey { // the keys of other pods may begin alike
		return r.reply(samples)
	}

	disk, err := e.envd.DiskUsed(ctx, box.pod)
	if err != nil {
		return err
	}

	return r.reply(append(samples, e2bMetric{
		Time:        time.Unix(when, 0).UTC(),
		Unix:        when,
		Cores:       box.cores(),
		CPUPercent:  100 * float64(all[0].CPU) / float64(max(box.pod.Limits["cpu"], 1)),
		MemoryUsed:  all[0].Memory,
		MemoryTotal: box.pod.Limits["memory"],
		DiskUsed:    disk,
		DiskTotal:   box.diskLimit(),
	}))
}
