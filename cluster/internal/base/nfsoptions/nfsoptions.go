// Package nfsoptions reads the mount options of an NFS volume. It knows each option by name, so that no text of a user
// reaches the kernel as an option or a flag that nobody has considered.
package nfsoptions

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
)

// Options are the options of one mount. The zero value asks for the defaults.
type Options struct {
	// Client has the options for the kernel's NFS client in their order, without the version.
	Client []Option
	// Version is the protocol's version, such as "4.1". Default: the newest that the server speaks.
	Version  string
	ReadOnly bool
	NoExec   bool
}

// Option is a name with its value, which is "" for a switch.
type Option struct{ Name, Value string }

var (
	switches = strings.Fields(`hard soft softerr softreval nosoftreval ac noac cto nocto lock nolock acl noacl rdirplus
		nordirplus resvport noresvport migration nomigration trunkdiscovery notrunkdiscovery tcp udp sync dirsync`)
	withValue = strings.Fields(`port mountport mountproto mountvers proto timeo retrans rsize wsize acregmin acregmax
		acdirmin acdirmax actimeo namlen nconnect max_connect minorversion lookupcache local_lock sec xprtsec write`)
	// These are for fstab or mount(8), ask for what is done anyway, or mean nothing to NFS.
	ignored = strings.Fields(`defaults auto noauto _netdev nofail bg fg retry intr nointr rw async exec nosuid nodev
		nosharecache atime noatime diratime nodiratime relatime norelatime strictatime`)

	versions  = []string{"3", "4", "4.0", "4.1", "4.2"}
	validText = regexp.MustCompile(`^[a-z0-9.:]{1,32}$`)
)

// ErrVersion refuses a version of the protocol.
var ErrVersion = fmt.Errorf("the version must be one of %q", versions)

// Parse reads a list of options. As for mount(8), an element may have several options with commas between them. The
// error names the option that is refused.
func Parse(list []string) (Options, error) {
	var o Options
	for _, element := range list {
		for option := range strings.SplitSeq(element, ",") {
			if err := o.add(strings.TrimSpace(option)); err != nil {
				return Options{}, err
			}
		}
	}

	return o, nil
}

func (o *Options) add(option string) error {
	name, value, hasValue := strings.Cut(option, "=")
	switch {
	case option == "" || slices.Contains(ignored, name):
	case option == "ro":
		o.ReadOnly = true
	case option == "noexec":
		o.NoExec = true
	case name == "vers" || name == "nfsvers":
		if !slices.Contains(versions, value) {
			return fmt.Errorf("has %.60q; %w", option, ErrVersion)
		}
		o.Version = value
	case !hasValue && slices.Contains(switches, name), validText.MatchString(value) && slices.Contains(withValue, name):
		o.Client = append(o.Client, Option{name, value})
	default:
		return fmt.Errorf("has %.60q, which is no option that an NFS volume may have", option)
	}

	return nil
}

// Find returns the last value of one of the Client's options, and whether that option is there.
func (o Options) Find(name string) (value string, found bool) {
	for _, option := range slices.Backward(o.Client) {
		if option.Name == name {
			return option.Value, true
		}
	}
	return "", false
}
