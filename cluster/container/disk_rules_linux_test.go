package container

import (
	"slices"
	"testing"

	"github.com/moby/profiles/seccomp"
	"github.com/opencontainers/runtime-spec/specs-go"
)

func TestOnlyTheIoctlsThatChangeAProjectAreRefused(t *testing.T) {
	process := &specs.Process{Capabilities: &specs.LinuxCapabilities{}}
	profile, err := seccomp.GetDefaultProfile(&specs.Spec{Process: process})
	if err != nil {
		t.Fatal(err)
	}

	refuseChangesOfProject(profile)
	isOther := func(rule specs.LinuxSyscall) bool { return !slices.Contains(rule.Names, "ioctl") }
	rules := slices.DeleteFunc(profile.Syscalls, isOther)

	for number := range uint64(1 << requestBits) {
		request := 0xdead_401c<<requestBits | number
		isAllowed := slices.ContainsFunc(rules, func(rule specs.LinuxSyscall) bool {
			return len(rule.Args) == 0 || request&rule.Args[0].Value == rule.Args[0].ValueTwo
		})

		if isAllowed == (number == 0x6602 || number == 0x5820) {
			t.Fatalf("the request %#x is allowed: %t", request, isAllowed)
		}
	}
}
