package main

// The protobuf encoding (https://protobuf.dev/programming-guides/encoding/), as far as the benchmarks need it.
// A general library would use more CPU time than the rest of a request.

import (
	"encoding/binary"
	"errors"
)

const (
	varintType = 0
	bytesType  = 2
)

var errMalformed = errors.New("malformed protobuf message in a response")

// appendBytes appends a field of type bytes, string or message.
func appendBytes(out []byte, field int, value []byte) []byte {
	out = binary.AppendUvarint(out, uint64(field)<<3|bytesType)
	out = binary.AppendUvarint(out, uint64(len(value)))
	return append(out, value...)
}

// appendInt appends an integer field, unless it is zero.
func appendInt(out []byte, field int, value int64) []byte {
	if value == 0 {
		return out
	}
	out = binary.AppendUvarint(out, uint64(field)<<3|varintType)
	return binary.AppendUvarint(out, uint64(value))
}

// field is one field of a message.  Its wire type says whether it has a number or bytes.
type field struct {
	number int
	value  uint64
	bytes  []byte
}

// nextField splits the first field off a message.  It supports only varints and bytes, because etcd's API has no
// other types.
func nextField(message []byte) (field, []byte, error) {
	tag, used := binary.Uvarint(message)
	if used <= 0 {
		return field{}, nil, errMalformed
	}
	message = message[used:]
	value, used := binary.Uvarint(message)
	if used <= 0 {
		return field{}, nil, errMalformed
	}
	message = message[used:]
	found := field{number: int(tag >> 3), value: value}
	switch tag & 7 {
	case varintType:
		return found, message, nil
	case bytesType:
		if value > uint64(len(message)) {
			return field{}, nil, errMalformed
		}
		found.bytes = message[:value]
		return found, message[value:], nil
	}
	return field{}, nil, errMalformed
}

// response is the part of a response that the checks need: the revision, the integer fields, and the number of times
// that each other field occurs.
type response struct {
	revision int64
	hasHead  bool
	ints     [16]uint64
	counts   [16]int
}

// parseResponse reads the top-level fields of a response, and the revision in its header.
func parseResponse(message []byte, into *response) error {
	*into = response{}
	for len(message) > 0 {
		found, rest, err := nextField(message)
		if err != nil {
			return err
		}
		message = rest
		if found.number >= len(into.ints) {
			continue
		}
		into.ints[found.number] = found.value
		into.counts[found.number]++
		if found.number == 1 {
			into.hasHead = true
			if into.revision, err = headerRevision(found.bytes); err != nil {
				return err
			}
		}
	}
	return nil
}

// headerRevision returns field 3 of a ResponseHeader.
func headerRevision(header []byte) (int64, error) {
	for len(header) > 0 {
		found, rest, err := nextField(header)
		if err != nil {
			return 0, err
		}
		if found.number == 3 {
			return int64(found.value), nil
		}
		header = rest
	}
	return 0, nil
}

// appendLength appends the tag and the length of a bytes field.  The caller then appends the bytes.
func appendLength(out []byte, field, length int) []byte {
	out = binary.AppendUvarint(out, uint64(field)<<3|bytesType)
	return binary.AppendUvarint(out, uint64(length))
}

func varintLength(value int) int {
	length := 1
	for value >= 0x80 {
		value >>= 7
		length++
	}
	return length
}
