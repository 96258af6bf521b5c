//go:build !linux

package wireguard

import "errors"

func openDevice(deviceConfig) (device, error) { return nil, errors.ErrUnsupported }
