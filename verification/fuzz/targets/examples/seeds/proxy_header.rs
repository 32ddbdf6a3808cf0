//! Seeds of the `proxy_header` target. Each starts with the kind of input and three read sizes.

use crate::Corpus;

pub fn seeds(corpus: &Corpus) -> std::io::Result<()> {
    let v1 = |line: &str| format!("PROXY {line}\r\n").into_bytes();
    let v2 = |command: u8, family: u8, length: u16| {
        let fixed = [b"\r\n\r\n\0\r\nQUIT\n", &[command, family][..], &length.to_be_bytes()];
        [fixed.concat(), (1..=255).cycle().take(length.into()).collect()].concat()
    };
    for (name, header) in [
        ("missing", Vec::new()),
        ("v1-tcp4", v1("TCP4 192.0.2.1 192.0.2.2 1 5672")),
        ("v1-tcp6", v1("TCP6 2001:db8::1 2001:db8::2 1 5672")),
        ("v1-wrong-family", v1("TCP4 2001:db8::1 2001:db8::2 1 5672")),
        ("v1-too-few-fields", v1("TCP4 192.0.2.1")),
        ("v1-too-long", v1(&format!("UNKNOWN{:93}", ""))),
        ("v1-bare-line-feed", b"PROXY UNKNOWN\n".to_vec()),
        ("v2-tcp4", v2(0x21, 0x11, 12)),
        ("v2-short-addresses", v2(0x21, 0x21, 35)),
        ("v2-unknown-command", v2(0x22, 0x11, 12)),
        ("v2-unknown-family", v2(0x21, 0x41, 12)),
        ("v2-too-long", v2(0x21, 0x11, 4097)),
        ("v2-announces-64-kib", v2(0x21, 0x11, u16::MAX)[..16].to_vec()),
    ] {
        corpus.put("proxy_header", name, &[&[0, 4, 0, 20], &header, b"AMQP\0\0\x09\x01"])?;
    }
    let generated: [(&str, u8, &[u8]); 9] = [
        ("v1-tcp4", 1, &[0]),
        ("v1-tcp6", 1, &[1]),
        ("v1-longest", 1, &[2, 92]),
        ("v2-unspecified", 2, &[0, 0, 0, 0]),
        ("v2-tcp4", 2, &[0, 1, 0, 0]),
        ("v2-tcp6", 2, &[0, 2, 0, 0]),
        ("v2-unix", 2, &[0, 3, 0, 0]),
        ("v2-local", 2, &[1, 1, 0, 0]),
        ("v2-longest", 2, &[0, 1, 0x0f, 0xf4]),
    ];
    let addresses: Vec<u8> = (200..=255).collect();
    for (name, kind, choices) in generated {
        let name = format!("generated-{name}");
        corpus.put("proxy_header", &name, &[&[kind, 4, 0, 20], choices, &addresses])?;
    }
    Ok(())
}
