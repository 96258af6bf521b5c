//go:build !linux

package nfs

import (
	"errors"
	"os"
)

func checkClient() error { return errors.New("that needs Linux") }

func (source) open() (*os.File, error)  { return nil, errors.ErrUnsupported }
func attach(*os.File, string) error     { return errors.ErrUnsupported }
func isMountPoint(string) (bool, error) { return false, nil }
func askServer(string)                  {}
func abortRequests(string) error        { return errors.ErrUnsupported }
func detach(string) error               { return nil }
