package container

import (
	"math/bits"
	"runtime"
	"slices"
	"sync"

	"github.com/moby/profiles/seccomp"
	"github.com/opencontainers/runtime-spec/specs-go"
	"golang.org/x/sys/unix"
)

// defaultSeccomp returns Docker's default profile in fewer rules that allow the same. runc compiles the profile for
// each command, in a time that grows with the rules for arguments times all rules of all architectures.
func defaultSeccomp(spec *specs.Spec) (*specs.LinuxSeccomp, error) {
	profile, err := seccomp.GetDefaultProfile(spec)
	if err != nil {
		return nil, err
	}

	if kernelLacksX32() {
		isX32 := func(arch specs.Arch) bool { return arch == specs.ArchX32 }
		profile.Architectures = slices.DeleteFunc(profile.Architectures, isX32)
	}

	profile.Syscalls = mergeSocketRules(profile.Syscalls)
	return profile, nil
}

var kernelLacksX32 = sync.OnceValue(func() bool {
	// A filter of this process could kill it for the trial.
	if mode, err := unix.PrctlRetInt(unix.PR_GET_SECCOMP, 0, 0, 0, 0); err != nil || mode != 0 {
		return false
	}
	if runtime.GOARCH != "amd64" {
		return false
	}

	const x32Bit = 1 << 30
	_, _, errno := unix.RawSyscall(x32Bit|unix.SYS_GETPID, 0, 0, 0)
	return errno == unix.ENOSYS
})

// familySet has a bit for each address family below maxFamilies.
type familySet uint64

const maxFamilies = 64

// mergeSocketRules replaces the rules that allow one address family each by rules with masks.
func mergeSocketRules(rules []specs.LinuxSyscall) (merged []specs.LinuxSyscall) {
	var allowed familySet
	for _, rule := range rules {
		families := familiesOf(rule)
		allowed |= families
		if families == 0 {
			merged = append(merged, rule)
		}
	}

	for left := allowed; left != 0; {
		arg, matched := widestMask(allowed, left)
		left &^= matched
		merged = append(merged, specs.LinuxSyscall{
			Names:  []string{"socket"},
			Action: specs.ActAllow,
			Args:   []specs.LinuxSeccompArg{arg},
		})
	}

	return merged
}

// familiesOf is empty for a rule that does anything but allow some address families.
func familiesOf(rule specs.LinuxSyscall) familySet {
	if !slices.Equal(rule.Names, []string{"socket"}) || rule.Action != specs.ActAllow || len(rule.Args) != 1 {
		return 0
	}

	switch arg := rule.Args[0]; {
	case arg.Index != 0 || arg.Value >= maxFamilies:
	case arg.Op == specs.OpEqualTo:
		return 1 << arg.Value
	case arg.Op == specs.OpLessThan:
		return 1<<arg.Value - 1
	}

	return 0
}

// widestMask returns the comparison that matches the most of wanted, and nothing beyond allowed.
func widestMask(allowed, wanted familySet) (best specs.LinuxSeccompArg, matched familySet) {
	gain := func(set familySet) int { return bits.OnesCount64(uint64(set & wanted)) }

	for ignored := range uint64(maxFamilies) {
		var byValue [maxFamilies]familySet
		for family := range uint64(maxFamilies) {
			byValue[family&^ignored] |= 1 << family
		}

		for value, set := range byValue {
			if set&^allowed == 0 && gain(set) > gain(matched) {
				best = specs.LinuxSeccompArg{Op: specs.OpMaskedEqual, Value: ^ignored, ValueTwo: uint64(value)}
				matched = set
			}
		}
	}

	return best, matched
}
