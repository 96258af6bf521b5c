package container

import (
	"errors"
	"fmt"
	"net"
	"syscall"
	"testing"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/container/image"
	"github.com/clusterparts/clusterparts/cluster/runner"
)

func TestAFailedPullIsThePodsFaultOrTheNodes(t *testing.T) {
	for _, c := range []struct {
		cause  error
		policy image.Policy
		want   string
	}{
		{image.ErrNotFound, "", "pod ErrImagePull"},
		{image.ErrDenied, image.Always, "pod ErrImagePull"},
		{&image.BackoffError{Err: image.ErrRateLimited}, "", "pod ErrImagePull"},
		{&image.BackoffError{Err: image.ErrDenied, Repeated: true}, "", "pod ImagePullBackOff"},
		{&image.BackoffError{Err: syscall.ENETUNREACH, Repeated: true}, "", "node ImagePullBackOff"},
		{image.ErrInvalid, "", "pod ErrImagePull"},
		{&net.DNSError{IsNotFound: true}, "", "pod ErrImagePull"},
		{&clusterparts.FieldError{Object: "image", Path: "name"}, "", "pod InvalidImageName"},
		{image.ErrNotFound, image.Never, "node ErrImageNeverPull"},
		{&net.DNSError{IsTimeout: true}, "", "node ErrImagePull"},
		{syscall.ENETUNREACH, "", "node ErrImagePull"},
		{image.ErrDiskFull, "", "node ErrImagePull"},
		{image.ErrPlatform, "", "node ErrImagePull"},
	} {
		err := classifyPullError(fmt.Errorf("pulling: %w", c.cause), c.policy)
		got := ""
		if fault, isPods := errors.AsType[*runner.PodError](err); isPods {
			got = "pod " + fault.Reason
		} else if fault, isNodes := errors.AsType[pullError](err); isNodes {
			got = "node " + fault.WaitReason()
		}

		if got != c.want || !errors.Is(err, c.cause) {
			t.Errorf("%v with the policy %q: %q; want %q", c.cause, c.policy, got, c.want)
		}
	}
}

func TestARuntimeThatNamesTheProgramBlamesThePod(t *testing.T) {
	for refusal, want := range map[string]bool{
		"executable file `sh` not found in $PATH: No such file or directory":                true,
		`unable to start container process: exec: "sh": executable file not found in $PATH`: true,
		`msg="exec: \"sh\": permission denied"`:                                             true,
		"mount `shm` to `/dev/shm`: Operation not permitted":                                false,
	} {
		if namesProgram(refusal, "sh") != want {
			t.Errorf("%s: want %v", refusal, want)
		}
	}
}
