// Package capability has Linux's capabilities by name, and says which of them a container keeps.
package capability

import (
	"slices"
	"strings"
)

// names are in the order of their numbers.
const names = `CHOWN DAC_OVERRIDE DAC_READ_SEARCH FOWNER FSETID KILL SETGID SETUID SETPCAP LINUX_IMMUTABLE NET_BIND_SERVICE
	NET_BROADCAST NET_ADMIN NET_RAW IPC_LOCK IPC_OWNER SYS_MODULE SYS_RAWIO SYS_CHROOT SYS_PTRACE SYS_PACCT SYS_ADMIN SYS_BOOT SYS_NICE
	SYS_RESOURCE SYS_TIME SYS_TTY_CONFIG MKNOD LEASE AUDIT_WRITE AUDIT_CONTROL SETFCAP MAC_OVERRIDE MAC_ADMIN SYSLOG WAKE_ALARM
	BLOCK_SUSPEND AUDIT_READ PERFMON BPF CHECKPOINT_RESTORE`

// usual are the defaults of Docker and containerd, which images are made for.
const usual = `CHOWN DAC_OVERRIDE FOWNER FSETID KILL SETGID SETUID SETPCAP NET_BIND_SERVICE NET_RAW SYS_CHROOT MKNOD AUDIT_WRITE SETFCAP`

// Set has a bit for each capability, by its number.
type Set uint64

// All also has those that have no name here.
const All = ^Set(0)

// Has reports whether the set has the capability with that number.
func (s Set) Has(number int) bool { return s&(1<<number) != 0 }

// Names returns those of all capabilities, without "CAP_", by their numbers.
func Names() []string { return strings.Fields(names) }

// Parse returns those that are named one by one, whether "ALL" is among the names, and the unknown ones. Case and
// "CAP_" do not matter.
func Parse(list []string) (set Set, all bool, unknown []string) {
	known := Names()
	for _, name := range list {
		name = strings.TrimPrefix(strings.ToUpper(name), "CAP_")
		switch number := slices.Index(known, name); {
		case name == "ALL":
			all = true
		case number < 0:
			unknown = append(unknown, name)
		default:
			set |= 1 << number
		}
	}

	return set, all, unknown
}

// Kept follows the order of containerd: add all, drop all, add, drop.
func Kept(add, drop []string) Set {
	added, addsAll, _ := Parse(add)
	dropped, dropsAll, _ := Parse(drop)
	kept, _, _ := Parse(strings.Fields(usual))
	if dropsAll {
		kept = 0
	} else if addsAll {
		kept = All
	}
	return (kept | added) &^ dropped
}
