package main

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	corev1 "k8s.io/api/core/v1"
)

// life is a pod and all that is done to it. The seed decides both.
type life struct {
	seed   uint64
	pod    corev1.Pod
	steps  []*lifeStep
	ending string // how the pod ends, in one word that a pin can name
}

// lifeStep is one action, and what to wait for before the next. Processes, hooks and the probes that can kill last
// until a step answers them. So the step in which a container sees something does not depend on the machine's speed.
type lifeStep struct {
	title string
	act   func(*lifeRun) error
	notes []string               // what the containers will report
	lasts time.Duration          // the least time until they have
	shows func(*corev1.Pod) bool // if not nil, the step waits for such a pod, which is then compared
}

type containerRole string

const (
	initRole    containerRole = "init"
	sidecarRole containerRole = "sidecar"
	mainRole    containerRole = "main"

	noteSIGTERM = "signal-15"
	killedCode  = 137
)

// puppet is a container, with its state after the steps so far.
type puppet struct {
	corev1.Container
	role         containerRole
	hooks        corev1.Lifecycle
	lacksCommand bool

	runs                      int
	running, started, unready bool
	failedProbe               bool // a probe has ended one of its runs
}

// lifeGenerator knows just enough of a kubelet to say what each step waits for. Where it errs, the life gets stuck on
// Kubernetes, and the test fails.
type lifeGenerator struct {
	life
	random  *rand.Rand
	puppets []*puppet
	mishaps int  // how many more runs may end early; each restart doubles the kubelet's backoff
	drains  bool // the pod is deleted, and its containers fail their readiness probes before they end
	isUp    bool // a step has waited for the status of a main container that runs
	over    bool // the pod is gone, so steps are no longer added
}

func generateLife(seed uint64) *life {
	g := &lifeGenerator{life: life{seed: seed, ending: "exit"}, random: rand.New(rand.NewPCG(seed, 0)), mishaps: 2}
	g.drawPod()
	g.request("the pod is created", "POST", podsPath("default"), g.manifest())
	if g.puppets[0].EnvFrom != nil {
		g.supplyConfigMap()
	}

	inits := len(g.pod.Spec.InitContainers)
	for _, p := range g.puppets[:inits] {
		g.initialize(p)
	}
	g.start(g.puppets[inits:]...)

	for range g.random.IntN(4) {
		g.disturb()
	}
	g.end()

	return &g.life
}

func (g *lifeGenerator) oneIn(n int) bool { return g.random.IntN(n) == 0 }

func drawOne[T any](g *lifeGenerator, choices ...T) T { return choices[g.random.IntN(len(choices))] }

func (g *lifeGenerator) drawExitCode() int { return drawOne(g, 0, 0, 0, 1, 7, 143) }

func (g *lifeGenerator) drawMishap(oneIn int) bool {
	if g.mishaps == 0 || !g.oneIn(oneIn) {
		return false
	}
	g.mishaps--
	return true
}

func (g *lifeGenerator) listRunning(roles ...containerRole) []*puppet {
	return slices.DeleteFunc(slices.Clone(g.puppets), func(p *puppet) bool {
		return !p.running || !slices.Contains(roles, p.role)
	})
}

func (g *lifeGenerator) add(title string, act func(*lifeRun) error) {
	if !g.over {
		g.steps = append(g.steps, &lifeStep{title: title, act: act})
	}
}

func (g *lifeGenerator) lastStep() *lifeStep {
	if g.over {
		return &lifeStep{}
	}
	return g.steps[len(g.steps)-1]
}

func (g *lifeGenerator) request(title, method, path, body string) {
	g.add(title, func(r *lifeRun) error { return r.request(method, path, body) })
}

func (g *lifeGenerator) answer(p *puppet, call string, code int) {
	g.add(fmt.Sprintf("%s of %s ends with %d", call, p.Name, code),
		func(r *lifeRun) error { return r.answer(p.Name, call, code) })
}

func (g *lifeGenerator) exit(p *puppet, code int) {
	p.running = false
	g.add(fmt.Sprintf("%s exits with %d", p.Name, code),
		func(r *lifeRun) error { return r.answer(p.Name, "start", code) })
}

func (g *lifeGenerator) expect(p *puppet, note string) {
	step := g.lastStep()
	step.notes = append(step.notes, p.Name+" "+note)
}

// expectStatus has the pod compared once its status has caught up with the containers. A kubelet does not report while
// it runs a hook or stops a container, so not each step can have this.
func (g *lifeGenerator) expectStatus() {
	var states []puppet
	for _, p := range g.puppets {
		states = append(states, *p)
		g.isUp = g.isUp || p.role == mainRole && p.running
	}

	g.lastStep().shows = func(pod *corev1.Pod) bool {
		return !slices.ContainsFunc(states, func(p puppet) bool { return !p.isShownIn(pod) })
	}
}

func listContainerStatuses(pod *corev1.Pod) []corev1.ContainerStatus {
	return slices.Concat(pod.Status.InitContainerStatuses, pod.Status.ContainerStatuses)
}

func (p *puppet) statusIn(pod *corev1.Pod) corev1.ContainerStatus {
	for _, status := range listContainerStatuses(pod) {
		if status.Name == p.Name {
			return status
		}
	}
	return corev1.ContainerStatus{}
}

func (p *puppet) isShownIn(pod *corev1.Pod) bool {
	status := p.statusIn(pod)
	switch {
	case p.runs == 0:
		return true
	case int(status.RestartCount) < p.runs-1:
		return false
	case !p.running:
		return status.State.Terminated != nil
	}
	return status.State.Running != nil && (!p.started || status.Ready != p.unready)
}

// supplyConfigMap ends the wait of the first container.
func (g *lifeGenerator) supplyConfigMap() {
	g.lastStep().shows = func(pod *corev1.Pod) bool {
		waiting := g.puppets[0].statusIn(pod).State.Waiting
		return waiting != nil && waiting.Reason == "CreateContainerConfigError"
	}
	g.maybeInterrupt()
	if g.over {
		g.ending = "config"
	}

	g.request("its ConfigMap is created", "POST", "api/v1/namespaces/default/configmaps",
		fmt.Sprintf(`{"metadata": {"name": %q}}`, g.pod.Name))
}

// initialize takes an init container to its end, or a sidecar to its start.
func (g *lifeGenerator) initialize(p *puppet) {
	g.start(p)
	for p.role == initRole && p.running {
		g.expectStatus()
		g.maybeInterrupt()

		code := 0
		if g.drawMishap(4) {
			code = 3
		}
		g.exit(p, code)
		g.followExit(p, code != 0)
	}
}

// start begins a run of each container, and takes the runs through their hooks and startup probes.
func (g *lifeGenerator) start(puppets ...*puppet) {
	for _, p := range puppets {
		p.runs++
		p.running, p.unready = !p.lacksCommand, false
		p.started = p.role != initRole && p.StartupProbe == nil
		if p.running {
			g.expect(p, "start")
		}

		if p.running && p.hooks.PostStart != nil {
			g.expect(p, "postStart")

			// A kubelet reports nothing from a probe's kill until the next hook is over, and so would skip an exit.
			if len(puppets) == 1 && !p.failedProbe && g.drawMishap(3) {
				g.answer(p, "postStart", 1)
				g.followExit(p, g.stop(g.podGrace(), p) != 0)
				return
			}
			g.answer(p, "postStart", 0)
		}
	}

	for _, p := range puppets {
		switch {
		case p.lacksCommand:
			g.followExit(p, true)
		case p.StartupProbe != nil:
			g.expectStatus()
			g.maybeInterrupt()
			g.answerProbe(p, "startup", p.StartupProbe, 4)
		}
	}
}

// answerProbe lets a probe fail once, and then either pass or reach its threshold.
func (g *lifeGenerator) answerProbe(p *puppet, call string, probe *corev1.Probe, killsOneIn int) {
	g.add(fmt.Sprintf("%s of %s fails slowly", call, p.Name),
		func(r *lifeRun) error { return r.failSlowly(p.Name, call) })

	// In place of a pod's last container a kubelet stops the whole pod, and so forgets the probe's own grace period.
	endsPod := p.role == mainRole && g.pod.Spec.RestartPolicy == "Never" && len(g.listRunning(mainRole)) == 1
	isPlain := probe.TerminationGracePeriodSeconds == nil && len(g.listRunning(sidecarRole)) == 0
	if endsPod && !isPlain || !g.drawMishap(killsOneIn) {
		g.answer(p, call, 0)
		p.started = true
		return
	}

	g.answer(p, call, 1)
	p.failedProbe = true
	g.stop(*cmp.Or(probe.TerminationGracePeriodSeconds, new(g.podGrace())), p)
	g.followExit(p, true)
}

// followExit restarts the container or ends the pod, if the restart policy says so.
func (g *lifeGenerator) followExit(p *puppet, failed bool) {
	switch policy := g.pod.Spec.RestartPolicy; {
	case p.role == sidecarRole, p.role == mainRole && policy == "Always", failed && policy != "Never":
		g.start(p)
	case p.role == initRole && failed, p.role == mainRole && len(g.listRunning(mainRole)) == 0:
		if !g.over && !g.isUp && p.role == mainRole {
			g.ending = "start"
		}
		g.stopPod(g.podGrace())
		g.deleteEnded()
	}
}

// disturb does something to one container of a pod that has started.
func (g *lifeGenerator) disturb() {
	if g.over {
		return
	}
	g.expectStatus()

	switch p := drawOne(g, g.listRunning(mainRole, sidecarRole)...); {
	case p.LivenessProbe != nil && !g.oneIn(4):
		g.answerProbe(p, "liveness", p.LivenessProbe, 1)
	case p.ReadinessProbe != nil && !g.oneIn(4):
		g.flipReadiness(p)
	case g.drawMishap(4):
		g.add(p.Name+" gets SIGKILL from outside", func(r *lifeRun) error { return r.kill(p.Name) })
		g.expect(p, "killed")
		p.running = false
		g.followExit(p, true)
	case g.drawMishap(1):
		code := g.drawExitCode()
		g.exit(p, code)
		g.followExit(p, code != 0)
	}
}

func (g *lifeGenerator) flipReadiness(p *puppet) {
	p.unready = !p.unready
	g.add("readiness of "+p.Name+" changes", func(r *lifeRun) error { return r.flipReadiness(p.Name) })
}
