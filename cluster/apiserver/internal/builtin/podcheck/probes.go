package podcheck

import (
	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/util/intstr"
	"k8s.io/apimachinery/pkg/util/validation"
)

func forbidProbesAndHooks(at place, c *corev1.Container, why string) {
	at.in("lifecycle").forbidIf(c.Lifecycle != nil, why)
	at.in("livenessProbe").forbidIf(c.LivenessProbe != nil, why)
	at.in("readinessProbe").forbidIf(c.ReadinessProbe != nil, why)
	at.in("startupProbe").forbidIf(c.StartupProbe != nil, why)
}

func (p *pod) checkProbesAndHooks(at place, c *corev1.Container) {
	if hooks := c.Lifecycle; hooks != nil {
		ifSet(at.in("lifecycle.postStart"), hooks.PostStart, p.checkHook)
		ifSet(at.in("lifecycle.preStop"), hooks.PreStop, p.checkHook)
	}

	ifSet(at.in("livenessProbe"), c.LivenessProbe, checkRestartingProbe)
	ifSet(at.in("startupProbe"), c.StartupProbe, checkRestartingProbe)
	ifSet(at.in("readinessProbe"), c.ReadinessProbe, func(at place, probe *corev1.Probe) {
		checkProbe(at, probe)
		at.in("terminationGracePeriodSeconds").invalidIf(probe.TerminationGracePeriodSeconds != nil,
			"cannot be set for a readiness probe")
	})
}

func checkRestartingProbe(at place, probe *corev1.Probe) {
	checkProbe(at, probe)
	if probe.SuccessThreshold != 1 {
		at.in("successThreshold").invalid(probe.SuccessThreshold, "must be 1")
	}
}

func checkProbe(at place, probe *corev1.Probe) {
	u := &union{at: at, what: "handler type"}
	member(u, "exec", probe.Exec, checkExec)
	member(u, "httpGet", probe.HTTPGet, checkHTTPGet)
	member(u, "tcpSocket", probe.TCPSocket, checkTCPSocket)
	member(u, "grpc", probe.GRPC, func(at place, a *corev1.GRPCAction) { checkPortNumber(at.in("port"), a.Port) })
	at.requireIf(!u.isSet, "must specify a handler type")

	atLeast(at.in("initialDelaySeconds"), probe.InitialDelaySeconds, 0)
	atLeast(at.in("timeoutSeconds"), probe.TimeoutSeconds, 0)
	atLeast(at.in("periodSeconds"), probe.PeriodSeconds, 0)
	atLeast(at.in("successThreshold"), probe.SuccessThreshold, 0)
	atLeast(at.in("failureThreshold"), probe.FailureThreshold, 0)
	atLeastIfSet(at.in("terminationGracePeriodSeconds"), probe.TerminationGracePeriodSeconds, 1)
}

func (p *pod) checkHook(at place, hook *corev1.LifecycleHandler) {
	u := &union{at: at, what: "handler type"}
	member(u, "exec", hook.Exec, checkExec)
	member(u, "httpGet", hook.HTTPGet, checkHTTPGet)
	member(u, "tcpSocket", hook.TCPSocket, checkTCPSocket)
	member(u, "sleep", hook.Sleep, func(at place, a *corev1.SleepAction) {
		if a.Seconds < 0 || a.Seconds > valueOf(p.TerminationGracePeriodSeconds) {
			at.invalid(a.Seconds, "must be between 0 and terminationGracePeriodSeconds")
		}
	})

	at.requireIf(!u.isSet, "must specify a handler type")
}

func checkExec(at place, a *corev1.ExecAction) { at.in("command").requireIf(len(a.Command) == 0, "") }

func checkTCPSocket(at place, a *corev1.TCPSocketAction) { checkPortReference(at.in("port"), a.Port) }

func checkHTTPGet(at place, a *corev1.HTTPGetAction) {
	checkPortReference(at.in("port"), a.Port)
	oneOf(at.in("scheme"), a.Scheme, "HTTP", "HTTPS")
	for _, header := range a.HTTPHeaders {
		at.in("httpHeaders").matches(header.Name, validation.IsHTTPHeaderName)
	}
}

func checkPortReference(at place, port intstr.IntOrString) {
	if port.Type == intstr.String {
		at.matches(port.StrVal, validation.IsValidPortName)
	} else {
		checkPortNumber(at, port.IntVal)
	}
}
