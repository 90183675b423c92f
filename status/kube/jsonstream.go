package kube

import (
	"bytes"
	"encoding/json"
	"encoding/json/jsontext"
	"fmt"
	"io"
)

// jsonStream reads the parts of a JSON document one by one, and resets its Decoder for each. The Decoder would otherwise count the
// list around an object toward its limit of 10,000 levels, and so reject the whole list if one object is nested as deeply as the
// API server allows.
type jsonStream struct {
	body io.Reader
	// unread is what has been read from body, but not consumed.
	unread  []byte
	decoder jsontext.Decoder
}

// value consumes the next value. The result is valid until the next call.
func (s *jsonStream) value() (jsontext.Value, error) {
	unread := bytes.NewReader(s.unread)
	s.decoder.Reset(io.MultiReader(unread, s.body), json.DefaultOptionsV1())
	value, err := s.decoder.ReadValue()
	if err != nil {
		return nil, err
	}
	if unread.Len() > 0 { // the Decoder has not reached body
		s.unread = s.unread[s.decoder.InputOffset():]
	} else {
		s.unread = bytes.Clone(s.decoder.UnreadBuffer())
	}
	return value, nil
}

// decode consumes the next value, and stores it in target.
func (s *jsonStream) decode[T any](target *T) error {
	value, err := s.value()
	if err != nil {
		return err
	}
	return json.Unmarshal(value, target)
}

// peek skips white space, and returns the next byte without consuming it.
func (s *jsonStream) peek() (byte, error) {
	for {
		if s.unread = bytes.TrimLeft(s.unread, " \t\r\n"); len(s.unread) > 0 {
			return s.unread[0], nil
		}
		next := make([]byte, 1)
		if _, err := io.ReadFull(s.body, next); err != nil {
			return 0, fmt.Errorf("truncated response: %w", err)
		}
		s.unread = next
	}
}

// expect consumes a delimiter.
func (s *jsonStream) expect(delimiter byte) error {
	next, err := s.peek()
	if err != nil {
		return err
	}
	if next != delimiter {
		return errUnexpectedResponse
	}
	s.unread = s.unread[1:]
	return nil
}

// name consumes the name of an object's member, and the colon after it.
func (s *jsonStream) name() (string, error) {
	var name *string
	if err := s.decode(&name); err != nil {
		return "", err
	}
	if name == nil {
		return "", errUnexpectedResponse
	}
	return *name, s.expect(':')
}

// each consumes an array or an object. It calls consume for each element or member.
func (s *jsonStream) each(opening, closing byte, consume func() error) error {
	if err := s.expect(opening); err != nil {
		return err
	}
	for isFirst := true; ; isFirst = false {
		next, err := s.peek()
		if err != nil {
			return err
		}
		if next == closing {
			return s.expect(closing)
		}
		if !isFirst {
			if err := s.expect(','); err != nil {
				return err
			}
		}
		if err := consume(); err != nil {
			return err
		}
	}
}
