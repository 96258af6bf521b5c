package container

import (
	"context"
	"debug/elf"
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts/cluster/container/internal/keeper"
	"github.com/clusterparts/clusterparts/cluster/container/internal/userns"
	"github.com/moby/profiles/seccomp"
	"github.com/opencontainers/runtime-spec/specs-go"
)

// The containers of a pod with SharePID join the PID namespace of one more, whose process only reaps orphans. They can
// see and perhaps trace that process, so it cannot be the keeper or this program, which have the machine's files. It is
// a few instructions instead.
const pauseName = "pause"

// joinPIDs starts the pod's first process unless that runs.
func (c *containerRun) joinPIDs(ctx context.Context, b *bundle) error {
	if !c.pod.SharePID || c.pod.HostPID {
		return nil
	}

	ref := keeper.Ref{Pod: c.id, Run: pauseName}
	event, err := firstEvent(ctx)(c.keeper.Watch(ctx, ref, 0, keeper.Log{}))
	for _, program := range b.programs {
		if err == nil && (event.PID == 0 || event.Adopted) { // an adopted one is in namespaces that are lost
			event, err = c.startPause(ctx, ref, program)
		}
	}

	if err == nil && event.PID == 0 {
		err = errors.New(strings.TrimSpace("it has ended " + event.Error))
	}
	if err != nil {
		return fmt.Errorf("starting the first process of the pod: %w", err)
	}

	b.joinPIDsOf(pauseName)
	return nil
}

// joinPIDsOf names a run of the pod, and not its pid: the run may end before the start, as after the keeper's death.
func (b *bundle) joinPIDsOf(run string) {
	b.plan.PIDsOf = run
	b.plan.SharesPIDs = true

	linux := b.spec.Linux
	linux.Namespaces = slices.DeleteFunc(linux.Namespaces, func(n specs.LinuxNamespace) bool {
		return n.Type == specs.PIDNamespace
	})
	linux.Namespaces = append(linux.Namespaces, specs.LinuxNamespace{
		Type: specs.PIDNamespace,
		Path: keeper.MountsDir + "/pid",
	})
}

func firstEvent(ctx context.Context) func(*keeper.Call, error) (keeper.Event, error) {
	return func(call *keeper.Call, err error) (keeper.Event, error) {
		if err != nil {
			return keeper.Event{}, err
		}
		defer call.Close()

		select {
		case event, alive := <-call.Events:
			if !alive {
				return event, keeper.ErrGone
			}
			return event, nil
		case <-ctx.Done():
			return keeper.Event{}, context.Cause(ctx)
		}
	}
}

func (c *containerRun) startPause(ctx context.Context, ref keeper.Ref, program string) (keeper.Event, error) {
	code, err := pauseProgram(runtime.GOARCH)
	if err != nil {
		return keeper.Event{}, err
	}

	layer := filepath.Join(c.dir.Run(ref), "layer")
	b := &bundle{
		plan: keeper.Plan{Hostname: c.ownHostname(), Layers: []string{layer}, UserXattrs: userns.Current().Nested},
		spec: specs.Spec{
			Version: specVersion, Root: &specs.Root{Path: keeper.RootDir, Readonly: true},
			Process: &specs.Process{
				Args:            []string{"/" + pauseName},
				Env:             []string{"HOME=/"},
				Cwd:             "/",
				Capabilities:    &specs.LinuxCapabilities{},
				NoNewPrivileges: true,
			},
			Mounts: []specs.Mount{
				{Type: "proc", Source: "proc", Destination: "/proc", Options: []string{"ro"}},
				{Type: "tmpfs", Source: "tmpfs", Destination: "/dev", Options: []string{"mode=755", "size=64k"}},
			},
			Linux: &specs.Linux{MaskedPaths: strings.Fields(maskedPaths), Namespaces: []specs.LinuxNamespace{
				{Type: specs.MountNamespace},
				{Type: specs.PIDNamespace},
				{Type: specs.NetworkNamespace},
				{Type: specs.IPCNamespace},
				{Type: specs.UTSNamespace},
			}},
		},
	}
	if ids := userns.Current(); ids.HasUser(65535) && ids.HasGroup(65535) {
		b.spec.Process.User = specs.User{UID: 65535, GID: 65535}
	}

	if c.firstID != 0 { // the containers could not mount the proc of a PID namespace that is not their root's
		b.mapUsers(c.firstID)
	}

	b.spec.Linux.Seccomp, err = seccomp.GetDefaultProfile(&b.spec)
	if err != nil {
		return keeper.Event{}, fmt.Errorf("making its seccomp profile: %w", err)
	}

	if err := c.keeper.Remove(ctx, ref); err != nil {
		return keeper.Event{}, fmt.Errorf("removing its last run: %w", err)
	}
	if err := c.writeBundle(b, ref, program); err != nil {
		return keeper.Event{}, fmt.Errorf("writing its bundle: %w", err)
	}

	file := filepath.Join(layer, pauseName)
	if err := errors.Join(os.Mkdir(layer, 0o755), os.WriteFile(file, code, 0o755), os.Chmod(file, 0o755)); err != nil {
		return keeper.Event{}, fmt.Errorf("writing its program: %w", err)
	}

	netNS, err := c.openNetNS() // it does not join the network, but the keeper finds the pod's user namespace by it
	if err != nil {
		return keeper.Event{}, err
	}
	defer netNS.Close()

	return firstEvent(ctx)(c.keeper.Start(ctx, ref, 0, keeper.Log{}, netNS, nil))
}

// pauseProgram returns an executable that ignores SIGCHLD, so that the kernel reaps its children, and then sleeps for
// ever.
func pauseProgram(arch string) ([]byte, error) {
	machine, code, err := pauseCode(arch)
	if err != nil {
		return nil, err
	}

	action := make([]byte, 32) // a struct sigaction, just before the code
	action[0] = 1              // SIG_IGN
	return staticExecutable(machine, action, code)
}

// pauseCode returns the instructions of pauseProgram.
func pauseCode(arch string) (elf.Machine, []byte, error) {
	switch arch {
	case "amd64":
		return elf.EM_X86_64, []byte{
			0x48, 0x8d, 0x35, 0xd9, 0xff, 0xff, 0xff, // lea rsi, [rip-39]
			0xbf, 17, 0, 0, 0, // mov edi, SIGCHLD
			0x31, 0xd2, // xor edx, edx
			0x41, 0xba, 8, 0, 0, 0, // mov r10d, 8
			0xb8, 13, 0, 0, 0, // mov eax, SYS_rt_sigaction
			0x0f, 0x05, // syscall
			0xb8, 34, 0, 0, 0, // mov eax, SYS_pause
			0xeb, 0xf7, // jmp to the syscall
		}, nil
	case "arm64":
		code, err := binary.Append(nil, binary.LittleEndian, []uint32{
			0x10ffff01, // adr x1, -32
			0xd2800220, // mov x0, SIGCHLD
			0xd2800002, // mov x2, 0
			0xd2800103, // mov x3, 8
			0xd28010c8, // mov x8, SYS_rt_sigaction
			0xd4000001, // svc 0
			0xd2800000, // mov x0, 0
			0xd2800001, // mov x1, 0
			0xd2800003, // mov x3, 0
			0xd2800928, // mov x8, SYS_ppoll
			0x17fffffb, // b to the svc
		})
		return elf.EM_AARCH64, code, err
	default:
		return elf.EM_NONE, nil, fmt.Errorf("%w: sharePID needs amd64 or arm64", errors.ErrUnsupported)
	}
}

// staticExecutable returns an ELF file with one segment, in which the code follows the data.
func staticExecutable(machine elf.Machine, data, code []byte) ([]byte, error) {
	const base, headers = 0x400000, 64 + 56
	size := uint64(headers + len(data) + len(code))
	head, err := binary.Append(nil, binary.LittleEndian, struct {
		elf.Header64
		elf.Prog64
	}{
		elf.Header64{
			Ident:     [16]byte{0x7f, 'E', 'L', 'F', byte(elf.ELFCLASS64), byte(elf.ELFDATA2LSB), byte(elf.EV_CURRENT)},
			Type:      uint16(elf.ET_EXEC),
			Machine:   uint16(machine),
			Version:   uint32(elf.EV_CURRENT),
			Entry:     uint64(base + headers + len(data)),
			Phoff:     64,
			Ehsize:    64,
			Phentsize: 56,
			Phnum:     1,
		},
		elf.Prog64{
			Type:   uint32(elf.PT_LOAD),
			Flags:  uint32(elf.PF_R | elf.PF_X),
			Vaddr:  base,
			Paddr:  base,
			Filesz: size,
			Memsz:  size,
			Align:  0x10000,
		},
	})

	return slices.Concat(head, data, code), err
}
