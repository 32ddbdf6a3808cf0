//! Seeds of the MQTT target: one connection for each version.

use crate::Corpus;

pub(crate) fn seeds(corpus: &Corpus) -> std::io::Result<()> {
    corpus.put(
        "mqtt",
        "3.1",
        &[
            &packet(0x10, b"\0\x06MQIsdp\x03\0\0\x05\0\x01c"),
            &packet(0x34, b"\0\x03a.b\0\x01\x81\xa1k\xa1v"),
            &packet(0x6a, b"\0\x01"),
        ],
    )?;
    corpus.put(
        "mqtt",
        "3.1.1",
        &[
            &packet(0x10, b"\0\x04MQTT\x04\xc6\0\0\0\0\0\x01w\0\x01m\0\x01u\0\x01p"),
            &packet(0x82, b"\0\x01\0\x05a/+/#\x01"),
            &packet(0x40, b"\0\x01"),
            &packet(0xa2, b"\0\x02\0\x01a"),
            &packet(0xc0, b""),
        ],
    )?;
    corpus.put(
        "mqtt",
        "5",
        &[
            &packet(0x10, b"\0\x04MQTT\x05\x06\0\0\x03\x21\0\x01\0\0\x04\x03\0\x01t\0\x01w\0\x01m"),
            &packet(
                0x33,
                b"\0\x01a\0\x01\x10\x01\x01\x23\0\x01\x08\0\x01r\x26\0\x01k\0\x01v\x02\x01\0",
            ),
            &packet(0x82, b"\0\x01\x02\x0b\x07\0\x0a$share/g/a\x01"),
            &packet(0xe0, b"\x04\x05\x11\0\0\0\0"),
        ],
    )
}

fn packet(first: u8, body: &[u8]) -> Vec<u8> {
    [&[first, body.len() as u8][..], body].concat()
}
