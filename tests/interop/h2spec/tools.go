//go:build tools

// Package tools names the program that the tests build: h2spec, the HTTP/2 conformance test.
package tools

import _ "github.com/summerwind/h2spec/cmd/h2spec"
