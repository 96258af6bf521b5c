package container_test

import (
	"encoding/binary"
	"encoding/json"
	"os"
	"runtime"
	"testing"
	"unsafe"

	"github.com/moby/profiles/seccomp"
	"golang.org/x/net/bpf"
	"golang.org/x/sys/unix"

	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

// readFilter returns the filter that the kernel runs for a command of a new pod.
func (m *machine) readFilter(name, profile string) *bpf.VM {
	p := m.putCommandPod(name, workload.Pod{Security: workload.Security{Seccomp: profile}})
	p.launch("x", commandOf("exec sleep 3601"))
	defer p.removeCommands()
	pid := m.awaitProcess("sleep 3601")

	runtime.LockOSThread()
	defer runtime.UnlockOSThread()

	if err := unix.PtraceAttach(pid); err != nil {
		m.Skip("it cannot trace a container:", err)
	}
	defer unix.PtraceDetach(pid)
	must(unix.Wait4(pid, nil, unix.WALL, nil))

	raw := make([]bpf.RawInstruction, unix.BPF_MAXINSNS)
	count, _, errno := unix.Syscall6(unix.SYS_PTRACE, unix.PTRACE_SECCOMP_GET_FILTER, uintptr(pid), 0,
		uintptr(unsafe.Pointer(&raw[0])), 0, 0)
	if errno != 0 {
		m.Skip("the kernel shows no filter:", errno)
	}

	program, _ := bpf.Disassemble(raw[:count])
	return must(bpf.NewVM(program))
}

// It compares what the runtime has compiled, so that it also finds a fault of libseccomp with masks.
func TestDefaultSeccompFilterDecidesAsDockersDoes(t *testing.T) {
	scale.Gate(t)

	onBothRuntimes(t, func(m *machine) {
		m.Runtime.SeccompDir = m.Dir
		check(os.WriteFile(m.Dir+"/docker.json", must(json.Marshal(seccomp.DefaultProfile())), 0o644))
		m.start()
		ours, dockers := m.readFilter("ours", "RuntimeDefault"), m.readFilter("dockers", "Localhost/docker.json")

		var arguments []uint64
		for i := range uint64(64) {
			arguments = append(arguments, i, 1<<i|unix.AF_INET)
		}

		for _, arch := range []uint32{
			unix.AUDIT_ARCH_X86_64, unix.AUDIT_ARCH_I386, unix.AUDIT_ARCH_AARCH64, unix.AUDIT_ARCH_ARM,
		} {
			for number := range uint32(512) {
				for _, first := range arguments {
					words := []uint32{number, arch, 4: uint32(first), 5: uint32(first >> 32), 15: 0}
					call := must(binary.Append(nil, binary.BigEndian, words)) // as the VM loads them
					if got, want := must(ours.Run(call)), must(dockers.Run(call)); got != want {
						m.Fatalf("call %d(%#x) of architecture %#x gives %#x; want %#x", number, first, arch, got, want)
					}
				}
			}
		}
	})
}
