package podcheck

import (
	"math"
	"regexp"
	"slices"

	corev1 "k8s.io/api/core/v1"
)

func checkID(at place, id *int64) { between(at, valueOf(id), 0, math.MaxInt32) }

func (p *pod) hasOwnUsers() bool { return p.HostUsers != nil && !*p.HostUsers }

func (p *pod) checkSecurity(at place, s *corev1.SecurityContext) {
	checkID(at.in("runAsUser"), s.RunAsUser)
	checkID(at.in("runAsGroup"), s.RunAsGroup)
	ifSet(at.in("seccompProfile"), s.SeccompProfile, checkSeccomp)
	ifSet(at.in("appArmorProfile"), s.AppArmorProfile, checkAppArmor)
	ifSet(at.in("windowsOptions"), s.WindowsOptions, checkWindowsOptions)

	oneOfIfSet(at.in("procMount"), s.ProcMount, "Default", "Unmasked")
	at.in("procMount").invalidIf(valueOf(s.ProcMount) == corev1.UnmaskedProcMount && !p.hasOwnUsers(),
		"Unmasked needs hostUsers to be false")

	if escalates := s.AllowPrivilegeEscalation; escalates != nil && !*escalates {
		at.invalidIf(valueOf(s.Privileged) || slices.Contains(valueOf(s.Capabilities).Add, "CAP_SYS_ADMIN"),
			"allowPrivilegeEscalation cannot be false with privileged or with CAP_SYS_ADMIN")
	}
}

func (p *pod) checkPodSecurity(at place) {
	ifSet(at.in("securityContext"), p.SecurityContext, p.checkPodContext)
	at.in("securityContext.shareProcessNamespace").invalidIf(p.HostPID && valueOf(p.ShareProcessNamespace),
		"cannot be true together with hostPID")
	if !p.hasOwnUsers() {
		return
	}

	const why = "when hostUsers is false"
	at.in("hostNetwork").forbidIf(p.HostNetwork, why)
	at.in("HostPID").forbidIf(p.HostPID, why)
	at.in("HostIPC").forbidIf(p.HostIPC, why)
	eachContainer(at, p.PodSpec, func(at place, c *corev1.Container) {
		at.in("volumeDevices").forbidIf(len(c.VolumeDevices) > 0, why)
	})
}

func (p *pod) checkPodContext(at place, s *corev1.PodSecurityContext) {
	checkID(at.in("fsGroup"), s.FSGroup)
	checkID(at.in("runAsUser"), s.RunAsUser)
	checkID(at.in("runAsGroup"), s.RunAsGroup)
	each(at.in("supplementalGroups"), s.SupplementalGroups, checkID)

	oneOfIfSet(at.in("fsGroupChangePolicy"), s.FSGroupChangePolicy, "Always", "OnRootMismatch")
	oneOfIfSet(at.in("supplementalGroupsPolicy"), s.SupplementalGroupsPolicy, "Merge", "Strict")
	oneOfIfSet(at.in("seLinuxChangePolicy"), s.SELinuxChangePolicy, "MountOption", "Recursive")

	ifSet(at.in("windowsOptions"), s.WindowsOptions, checkWindowsOptions)
	ifSet(at.in("seccompProfile"), s.SeccompProfile, checkSeccomp)
	ifSet(at.in("appArmorProfile"), s.AppArmorProfile, checkAppArmor)

	seen := names{}
	for i, sysctl := range s.Sysctls {
		at := at.in("sysctls").item(i).in("name")
		at.required(sysctl.Name, p.sysctlName)
		seen.addUnique(at, sysctl.Name)
	}
}

var (
	anySysctl     = regexp.MustCompile(`^([a-z0-9]([-_a-z0-9]*[a-z0-9])?[./])*[a-z0-9]([-_a-z0-9]*[a-z0-9])?$`)
	networkSysctl = regexp.MustCompile(`^net[./]`)
	ipcSysctl     = regexp.MustCompile(`^(kernel[./](shm|msg|sem$)|fs[./]mqueue[./])`)
)

func (p *pod) sysctlName(name string) []string {
	if len(name) > 253 || !anySysctl.MatchString(name) {
		return []string{"must be that of a kernel parameter"}
	}

	isShared := p.HostNetwork && networkSysctl.MatchString(name) || p.HostIPC && ipcSysctl.MatchString(name)
	return complainIf(isShared, "belongs to a namespace that the pod shares with its node")
}

func checkSeccomp(at place, profile *corev1.SeccompProfile) {
	checkProfile(at, string(profile.Type), profile.LocalhostProfile)
	at.in("localhostProfile").matchesIfSet(profile.LocalhostProfile, descendingPath)
}

func checkAppArmor(at place, profile *corev1.AppArmorProfile) {
	checkProfile(at, string(profile.Type), profile.LocalhostProfile)
	if name := profile.LocalhostProfile; name != nil {
		at.in("localhostProfile").required(*name, unpadded)
		at.in("localhostProfile").maxLength(*name, 4095)
	}
}

func checkProfile(at place, kind string, local *string) {
	requireOneOf(at.in("type"), kind, "Localhost", "RuntimeDefault", "Unconfined")
	at.in("localhostProfile").requireIf(kind == "Localhost" && local == nil, "with the type Localhost")
	at.in("localhostProfile").invalidIf(kind != "Localhost" && local != nil, "needs the type Localhost")
}
