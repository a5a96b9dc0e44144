<?xml version="1.0" encoding="UTF-8"?>
<!DOCTYPE module PUBLIC "-//Checkstyle//DTD Checkstyle Configuration 1.3//EN" "https://checkstyle.org/dtds/configuration_1_3.dtd">
<!-- For all Java files in the repository. Checkstyle needs no class path, so it also reaches the examples and benchmarks. -->
<module name="Checker">
  <module name="FileTabCharacter"/>
  <module name="LineLength">
    <!-- As for Kotlin, in .editorconfig. -->
    <property name="max" value="130"/>
  </module>
  <module name="NewlineAtEndOfFile"/>
  <module name="TreeWalker">
    <module name="AvoidStarImport"/>
    <module name="RedundantImport"/>
    <module name="UnusedImports"/>

    <module name="MethodName"/>
    <module name="PackageName"/>
    <module name="TypeName"/>
    <module name="ModifierOrder"/>
    <module name="OneStatementPerLine"/>
    <module name="UpperEll"/>

    <module name="CovariantEquals"/>
    <module name="DefaultComesLast"/>
    <module name="EmptyCatchBlock"/>
    <module name="EmptyStatement"/>
    <module name="EqualsHashCode"/>
    <module name="FallThrough"/>
    <module name="MissingOverride"/>
    <module name="NoFinalizer"/>
    <module name="SimplifyBooleanExpression"/>
    <module name="SimplifyBooleanReturn"/>
    <module name="StringLiteralEquality"/>
    <module name="UnusedLocalVariable"/>
  </module>
</module>
