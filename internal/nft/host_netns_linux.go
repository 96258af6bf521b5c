package nft

import (
	"os"
	"strings"
)

// InNetNS runs f on a thread in the Owner's network namespace. It needs WatchHost to have been called.
func (o *Owner) InNetNS(f func() error) error {
	if o.host.openErr != nil {
		return o.host.openErr
	}
	return runInNetNS(o.host.netns, f)
}

// Sysctl returns a setting of the Owner's network namespace, such as "net.ipv4.ip_forward", or "" if it is unknown.
func (o *Owner) Sysctl(name string) string {
	var text []byte
	_ = o.InNetNS(func() (err error) { // text stays empty
		text, err = os.ReadFile(sysctlPath(name))
		return err
	})
	return strings.TrimSpace(string(text))
}

// SetSysctl changes a setting of the Owner's network namespace.
func (o *Owner) SetSysctl(name, value string) error {
	return o.InNetNS(func() error { return os.WriteFile(sysctlPath(name), []byte(value), 0) })
}

func sysctlPath(name string) string { return "/proc/sys/" + strings.ReplaceAll(name, ".", "/") }
