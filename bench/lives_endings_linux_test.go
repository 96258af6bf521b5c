package main

import (
	"fmt"
	"slices"
	"time"

	corev1 "k8s.io/api/core/v1"
)

func (l *life) podPath() string { return podsPath("default") + "/" + l.pod.Name }

func (l *life) podGrace() int64 { return *l.pod.Spec.TerminationGracePeriodSeconds }

// end ends a pod that has started.
func (g *lifeGenerator) end() {
	if g.over {
		return
	}
	g.expectStatus()

	switch {
	case g.oneIn(12):
		g.overfillVolume()
	case g.pod.Spec.RestartPolicy != "Always" && g.oneIn(3):
		for _, p := range g.listRunning(mainRole) {
			g.expectStatus()
			g.exit(p, 0)
			g.followExit(p, false)
		}
	default:
		g.interrupt()
	}
}

func (g *lifeGenerator) maybeInterrupt() {
	if g.oneIn(8) {
		g.interrupt()
	}
}

// interrupt ends the pod through the API.
func (g *lifeGenerator) interrupt() {
	if g.over {
		return
	}

	g.ending = "deletion"
	grace := g.podGrace()
	switch {
	case g.oneIn(4):
		g.passDeadline()
		return
	case grace == shortSeconds && g.pod.Finalizers == nil && g.oneIn(3):
		g.ending = "force"
		g.request("the pod is deleted by force", "DELETE", g.podPath()+"?gracePeriodSeconds=0", "")
		g.stopPod(0)
		g.over = true
		return
	case g.oneIn(3):
		g.request("the pod is evicted", "POST", g.podPath()+"/eviction",
			fmt.Sprintf(`{"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": %q}}`, g.pod.Name))
	case g.oneIn(3):
		grace = drawOne[int64](g, 1, shortSeconds, endlessSeconds)
		g.request(fmt.Sprintf("the pod is deleted with a grace of %d s", grace),
			"DELETE", fmt.Sprint(g.podPath(), "?gracePeriodSeconds=", grace), "")
	default:
		g.request("the pod is deleted", "DELETE", g.podPath(), "")
	}

	if grace == endlessSeconds && len(g.listRunning(initRole, sidecarRole, mainRole)) > 0 {
		g.lastStep().shows = func(pod *corev1.Pod) bool { return pod.DeletionTimestamp != nil }
		g.drains = true
	}
	g.stopPod(grace)
	g.release()
}

// passDeadline sets a deadline that has passed. One in the manifest would fall into any step.
func (g *lifeGenerator) passDeadline() {
	g.ending = "deadline"
	g.add("the pod passes its deadline", func(r *lifeRun) error {
		time.Sleep(time.Second)
		return r.request("PATCH", g.podPath(), `{"spec": {"activeDeadlineSeconds": 1}}`)
	})
	g.stopPod(g.podGrace())
	g.deleteEnded()
}

// overfillVolume makes the node evict the pod.
func (g *lifeGenerator) overfillVolume() {
	g.ending = "limit"
	p := g.listRunning(mainRole)[0]
	g.add(p.Name+" overfills its volume", func(r *lifeRun) error { return r.fillVolume(p.Name) })
	g.stopPod(0)
	g.deleteEnded()
}

func hasEnded(pod *corev1.Pod) bool {
	runs := func(s corev1.ContainerStatus) bool { return s.State.Running != nil }
	isFinal := pod.Status.Phase == corev1.PodSucceeded || pod.Status.Phase == corev1.PodFailed
	return isFinal && !slices.ContainsFunc(listContainerStatuses(pod), runs)
}

// isReleased reports whether only finalizers keep a deleted pod.
func isReleased(pod *corev1.Pod) bool {
	return pod.DeletionGracePeriodSeconds != nil && *pod.DeletionGracePeriodSeconds == 0
}

// deleteEnded deletes a pod that has ended on its node. Its status is compared when it goes.
func (g *lifeGenerator) deleteEnded() {
	g.add("the ended pod is deleted", func(r *lifeRun) error {
		if err := r.awaitPod("a final phase", hasEnded); err != nil {
			return err
		}
		return r.request("DELETE", g.podPath(), "")
	})
	g.release()
}

// release lets a deleted pod go.
func (g *lifeGenerator) release() {
	if g.pod.Finalizers != nil {
		g.add("the finalizer is removed", func(r *lifeRun) error {
			if err := r.awaitPod("a grace period of 0", isReleased); err != nil {
				return err
			}
			return r.request("PATCH", g.podPath(), `{"metadata": {"finalizers": null}}`)
		})
	}
	g.over = true
}

func (g *lifeGenerator) stopPod(grace int64) {
	sidecars := g.listRunning(sidecarRole)
	if !g.over && grace == endlessSeconds && len(sidecars) > 0 && len(g.listRunning(initRole)) > 0 {
		g.ending = "init"
	}

	slices.Reverse(sidecars)
	g.stop(grace, append(g.listRunning(initRole, mainRole), sidecars...)...)
}

func (p *puppet) reportsPreStop() bool { return p.hooks.PreStop != nil && p.hooks.PreStop.Sleep == nil }

// stop follows the node as it stops containers, given in the order of their ends. It returns the last exit code.
func (g *lifeGenerator) stop(grace int64, puppets ...*puppet) (code int) {
	if grace != endlessSeconds {
		g.outlastGrace(grace, puppets)
		return killedCode
	}

	waitsForTurn := func(p *puppet) bool { return p.role == sidecarRole && p != puppets[0] }
	for _, p := range puppets {
		if p.reportsPreStop() {
			g.expect(p, "preStop")
		} else if !waitsForTurn(p) {
			g.expect(p, noteSIGTERM)
		}
	}

	for _, p := range puppets {
		if g.drains && p.ReadinessProbe != nil && p.started && !p.unready {
			g.flipReadiness(p)
			g.expectStatus()
		}
	}

	for _, p := range puppets {
		if p.reportsPreStop() {
			g.answer(p, "preStop", drawOne(g, 0, 0, 1))
		}
		if p.reportsPreStop() && !waitsForTurn(p) {
			g.expect(p, noteSIGTERM)
		}
	}

	for _, p := range puppets {
		if waitsForTurn(p) {
			g.expect(p, noteSIGTERM)
		}

		// During a backoff a kubelet forgets that a probe has failed, and goes by the code. We always restart.
		code = g.drawExitCode()
		if code == 0 && p.failedProbe && p.runs > 1 && g.pod.Spec.RestartPolicy == "OnFailure" {
			code = 1
		}
		g.exit(p, code)
	}

	return code
}

// outlastGrace lets no hook and no process end by itself.
func (g *lifeGenerator) outlastGrace(grace int64, puppets []*puppet) {
	for _, p := range puppets {
		g.expect(p, "killed")
		g.lastStep().lasts = time.Duration(max(grace, 2)) * time.Second
		p.running = false
	}
}
