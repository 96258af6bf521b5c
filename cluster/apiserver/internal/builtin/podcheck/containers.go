package podcheck

import (
	"fmt"
	"math"
	"slices"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/util/validation"
	"k8s.io/apimachinery/pkg/util/validation/field"
)

// eachContainer visits the containers of all three lists, given the place of the spec.
func eachContainer(at place, spec *corev1.PodSpec, check func(place, *corev1.Container)) {
	each(at.in("containers"), spec.Containers, check)
	each(at.in("initContainers"), spec.InitContainers, check)
	each(at.in("ephemeralContainers"), spec.EphemeralContainers, func(at place, c *corev1.EphemeralContainer) {
		check(at, (*corev1.Container)(&c.EphemeralContainerCommon))
	})
}

// containerNames leaves out the ephemeral containers.
func containerNames(spec *corev1.PodSpec) names {
	all := names{}
	for _, c := range slices.Concat(spec.Containers, spec.InitContainers) {
		all[c.Name] = true
	}
	return all
}

func isSidecar(c *corev1.Container) bool {
	return valueOf(c.RestartPolicy) == corev1.ContainerRestartPolicyAlways
}

func (p *pod) checkContainers(at place) {
	at.in("containers").requireIf(len(p.Containers) == 0, "")

	seen := names{}
	eachContainer(at, p.PodSpec, func(at place, c *corev1.Container) {
		p.checkContainer(at, c)
		seen.addUnique(at.in("name"), c.Name)
	})

	hostPorts := names{}
	each(at.in("containers"), p.Containers, func(at place, c *corev1.Container) {
		p.checkProbesAndHooks(at, c)
		p.checkHostPorts(at.in("ports"), c.Ports, hostPorts)
	})

	each(at.in("initContainers"), p.InitContainers, p.checkInitContainer)
	if len(p.EphemeralContainers) > 0 {
		checkDebugContainers(at.in("ephemeralContainers"), p.PodSpec)
	}
}

// checkContainer has the rules for the containers of all lists.
func (p *pod) checkContainer(at place, c *corev1.Container) {
	at.in("name").required(c.Name, dnsLabel)
	if c.Image == "" {
		at.add(field.Required(at.in("image").path(), "").WithOrigin(containersOnly))
	} else if !p.isTemplate {
		at.in("image").matches(c.Image, unpadded)
	}

	checkPullPolicy(at.in("imagePullPolicy"), c.ImagePullPolicy)
	requireOneOf(at.in("terminationMessagePolicy"), c.TerminationMessagePolicy, "File", "FallbackToLogsOnError")
	checkPorts(at.in("ports"), c.Ports)
	checkRestartRules(at, c)

	each(at.in("env"), c.Env, p.checkVariable)
	each(at.in("envFrom"), c.EnvFrom, func(item place, s *corev1.EnvFromSource) {
		checkEnvSource(item, s)
		at.in("envFrom").invalidIf((s.ConfigMapRef == nil) == (s.SecretRef == nil),
			"each source must have exactly one of configMapRef and secretRef")
	})

	p.checkMounts(at, c)
	p.checkResources(at.in("resources"), &c.Resources)
	p.checkResizePolicy(at.in("resizePolicy"), c.ResizePolicy)
	ifSet(at.in("securityContext"), c.SecurityContext, p.checkSecurity)
}

func checkPullPolicy(at place, policy corev1.PullPolicy) {
	requireOneOf(at, policy, "Always", "IfNotPresent", "Never")
}

func (p *pod) checkInitContainer(at place, c *corev1.Container) {
	checkPortConflicts(at.in("ports"), c.Ports, names{})
	if isSidecar(c) {
		p.checkProbesAndHooks(at, c)
		return
	}

	const why = "an init container needs the restartPolicy Always for this"
	forbidProbesAndHooks(at, c, why)
	for i, policy := range c.ResizePolicy {
		at.in("resizePolicy").item(i).in("restartPolicy").invalidIf(policy.RestartPolicy == "RestartContainer", why)
	}
}

func checkDebugContainers(at place, spec *corev1.PodSpec) {
	const why = "cannot be set for an ephemeral container"

	targets := containerNames(spec)
	each(at, spec.EphemeralContainers, func(at place, c *corev1.EphemeralContainer) {
		if c.TargetContainerName != "" {
			targets.mustHave(at.in("targetContainerName"), c.TargetContainerName)
		}

		forbidProbesAndHooks(at, (*corev1.Container)(&c.EphemeralContainerCommon), why)
		at.in("ports").forbidIf(len(c.Ports) > 0, why)
		at.in("resources").forbidIf(!isSame(c.Resources, corev1.ResourceRequirements{}), why)
		at.in("resizePolicy").forbidIf(len(c.ResizePolicy) > 0, why)
		at.in("restartPolicy").forbidIf(c.RestartPolicy != nil, why)
		at.in("restartPolicyRules").forbidIf(len(c.RestartPolicyRules) > 0, why)

		each(at.in("volumeMounts"), c.VolumeMounts, func(at place, m *corev1.VolumeMount) {
			at.in("subPath").forbidIf(m.SubPath != "", why)
			at.in("subPathExpr").forbidIf(m.SubPathExpr != "", why)
		})
	})
}

func checkRestartRules(at place, c *corev1.Container) {
	oneOfIfSet(at.in("restartPolicy"), c.RestartPolicy, "Always", "Never", "OnFailure")
	at.in("restartPolicy").requireIf(c.RestartPolicy == nil && len(c.RestartPolicyRules) > 0, "with restartPolicyRules")
	at.in("restartPolicyRules").maxItems(len(c.RestartPolicyRules), 20)

	each(at.in("restartPolicyRules"), c.RestartPolicyRules, func(at place, rule *corev1.ContainerRestartRule) {
		oneOf(at.in("action"), rule.Action, "Restart", "RestartAllContainers")
		at.in("exitCodes").requireIf(rule.ExitCodes == nil, "")
		if codes := rule.ExitCodes; codes != nil {
			oneOf(at.in("exitCodes.operator"), codes.Operator, "In", "NotIn")
			at.in("exitCodes.values").maxItems(len(codes.Values), 255)
		}
	})
}

func checkPorts(at place, ports []corev1.ContainerPort) {
	seen := names{}
	each(at, ports, func(at place, port *corev1.ContainerPort) {
		if port.Name != "" {
			at.in("name").matches(port.Name, validation.IsValidPortName)
			seen.addUnique(at.in("name"), port.Name)
		}

		at.in("containerPort").requireIf(port.ContainerPort == 0, "")
		if port.ContainerPort != 0 {
			checkPortNumber(at.in("containerPort"), port.ContainerPort)
		}
		if port.HostPort != 0 {
			checkPortNumber(at.in("hostPort"), port.HostPort)
		}

		requireOneOf(at.in("protocol"), port.Protocol, "SCTP", "TCP", "UDP")
	})
}

func checkPortNumber(at place, port int32) { between(at, port, 1, math.MaxUint16) }

func (p *pod) checkHostPorts(at place, ports []corev1.ContainerPort, taken names) {
	checkPortConflicts(at, ports, taken)
	for i, port := range ports {
		if p.HostNetwork && port.HostPort != 0 && port.HostPort != port.ContainerPort {
			at.item(i).in("hostPort").invalid(port.HostPort, "must equal containerPort with hostNetwork")
		}
	}
}

func checkPortConflicts(at place, ports []corev1.ContainerPort, taken names) {
	for i, port := range ports {
		if port.HostPort != 0 {
			id := fmt.Sprintf("%s/%s/%d", port.HostIP, port.Protocol, port.HostPort)
			taken.addUnique(at.item(i).in("hostPort"), id)
		}
	}
}
