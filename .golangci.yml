version: "2"
# go vet has a step of its own in the gate.
linters:
  default: none
  enable:
    - staticcheck
    - errorlint
    - sloglint
    - errcheck
    - fatcontext
    - ineffassign
    - unparam
    - unused
    - misspell
  settings:
    errcheck:
      exclude-functions:
        - fmt.Fprint
        - fmt.Fprintf
        - fmt.Fprintln
    sloglint:
      no-global: all
      static-msg: true
      forbidden-keys: [err]
    staticcheck:
      checks: ["all", "-ST1000", "-ST1020", "-ST1021", "-ST1022", "-QF*"]
  exclusions:
    rules:
      - path: _test\.go
        linters: [errcheck, unparam]
      # Closing what was only read, or is given up, says nothing that anybody could act on. Where data is at stake
      # (raftstore) it does.
      - path-except: ^raftstore/
        text: "Close` is not checked"
        linters: [errcheck]
