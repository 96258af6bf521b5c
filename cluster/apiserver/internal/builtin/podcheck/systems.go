package podcheck

import (
	"cmp"
	"maps"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
)

// checkSystem refuses the fields that the pod's operating system does not have.
func (p *pod) checkSystem(at place) {
	p.checkHostProcesses(at)
	if p.OS == nil {
		return
	}

	switch p.OS.Name {
	case "":
		at.in("os.name").required("")
	case corev1.Linux:
		p.checkLinuxPod(at)
	case corev1.Windows:
		p.checkWindowsPod(at)
	default:
		oneOf(at.in("os"), p.OS.Name, corev1.Linux, corev1.Windows)
	}
}

func (p *pod) checkLinuxPod(at place) {
	const why = "cannot be set for a Linux pod"
	at.in("securityContext.windowsOptions").forbidIf(valueOf(p.SecurityContext).WindowsOptions != nil, why)
	eachContainer(at, p.PodSpec, func(at place, c *corev1.Container) {
		at.in("securityContext.windowsOptions").forbidIf(valueOf(c.SecurityContext).WindowsOptions != nil, why)
	})
}

func (p *pod) checkWindowsPod(at place) {
	const why = "cannot be set for a Windows pod"
	at.in("hostUsers").forbidIf(p.HostUsers != nil, why)
	at.in("hostPID").forbidIf(p.HostPID, why)
	at.in("hostIPC").forbidIf(p.HostIPC, why)
	at.in("shareProcessNamespace").forbidIf(p.ShareProcessNamespace != nil, why)
	at.in("resources").forbidIf(p.Resources != nil, why)

	checkContext := func(at place, security any) {
		for _, name := range slices.Sorted(maps.Keys(kube.From(security).Object)) {
			at.in("securityContext").in(name).forbidIf(name != "windowsOptions" && name != "runAsNonRoot", why)
		}
	}

	checkContext(at, new(valueOf(p.SecurityContext)))
	eachContainer(at, p.PodSpec, func(at place, c *corev1.Container) {
		checkContext(at, new(valueOf(c.SecurityContext)))
	})
}

// checkHostProcesses lets either all containers of a pod be processes of a Windows host, or none.
func (p *pod) checkHostProcesses(at place) {
	ofPod := valueOf(valueOf(p.SecurityContext).WindowsOptions).HostProcess
	some, all := false, true
	eachContainer(at, p.PodSpec, func(at place, c *corev1.Container) {
		isOfHost := valueOf(cmp.Or(valueOf(valueOf(c.SecurityContext).WindowsOptions).HostProcess, ofPod))
		at.in("securityContext.windowsOptions.hostProcess").invalidIf(ofPod != nil && isOfHost != *ofPod,
			"must be the same as the pod's")
		some, all = some || isOfHost, all && isOfHost
	})

	at.invalidIf(some && !all, "hostProcess must be the same for all containers")
	at.in("hostNetwork").invalidIf(some && !p.HostNetwork, "must be true with hostProcess")
}

func checkWindowsOptions(at place, o *corev1.WindowsSecurityContextOptions) {
	at.in("gmsaCredentialSpecName").matchesIfSet(o.GMSACredentialSpecName, subdomain)
	at.in("runAsUserName").matchesIfSet(o.RunAsUserName, windowsAccount)
	if spec := o.GMSACredentialSpec; spec != nil {
		at.in("gmsaCredentialSpec").invalidIf(*spec == "" || len(*spec) > 64<<10, "must have from 1 byte to 64 KiB")
	}
}

func windowsAccount(account string) []string {
	domain, user, hasDomain := strings.Cut(account, `\`)
	if !hasDomain {
		user = account
	}

	hasControls := strings.ContainsFunc(account, func(r rune) bool { return r < ' ' || r == 0x7f })
	isUser := len(user) <= 104 && strings.Trim(user, ". ") != "" && !strings.ContainsAny(user, `"/\:;|=,+*?<>@[]`)
	isNetBIOS := domain != "" && len(domain) <= 15 && domain[0] != '.' && !strings.ContainsAny(domain, `/:*?"<>|`)
	isDomain := !hasDomain || isNetBIOS || len(subdomain(strings.ToLower(domain))) == 0

	return complainIf(hasControls || !isUser || !isDomain, `must be a Windows account: USER or DOMAIN\USER`)
}
