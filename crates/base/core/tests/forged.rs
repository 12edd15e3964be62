//! Every declaration is validated (invariant 2): code that would make an unvalidated one does not compile.

#[test]
#[ignore = "long: cargo xtask test --long"]
fn a_declaration_can_be_neither_forged_nor_deserialized_nor_changed() {
    trybuild::TestCases::new().compile_fail("tests/forged/*.rs");
}
