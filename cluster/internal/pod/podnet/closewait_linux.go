package podnet

import "github.com/clusterparts/clusterparts/internal/rtnetlink"

// The node's proxy raises this setting; see proxy.Config.RaiseCloseWait. Removing the pod network restores it.
const (
	closeWaitPath    = "/proc/sys/net/netfilter/nf_conntrack_tcp_timeout_close_wait"
	closeWaitDefault = "60"
	closeWaitRaised  = "3600"
)

// recordCloseWait notes, before the proxy opens, that the administrator has chosen no value. The setting does not
// exist until conntrack is loaded.
func (p *podNamespaces) recordCloseWait() error {
	var isDefault bool
	err := p.machine.Do(func() error {
		isDefault = hasSetting(closeWaitPath, closeWaitDefault) || hasSetting(closeWaitPath, "")
		return nil
	})
	if err != nil || !isDefault {
		return err
	}

	return p.changeRecord(func(r *machineRecord) { r.raisedCloseWait = true })
}

// restoreCloseWait runs on a thread of the machine.
func restoreCloseWait(links []rtnetlink.Link) error {
	if !findRecord(links).raisedCloseWait || !hasSetting(closeWaitPath, closeWaitRaised) {
		return nil
	}
	return replaceSetting(closeWaitPath, closeWaitRaised, closeWaitDefault)
}
